// Command gateway sends the same HTTP requests to the JSON gateways of two servers and compares the answers.
//
//	gateway --a PATH --b PATH --damaged 2000 --seed 1
//
// A path names a server binary, which is started on loopback for the run; an address a fresh server that runs already.
//
// First come requests to every route, good ones and such as break the mapping's rules one by one; then bodies that are
// damaged at random. Compared are status, content type and bodies, which are read as JSON: how it is spaced says nothing.
// Masked is what two servers cannot agree on, such as ids, terms and sizes. With --additions, the second server must
// also give the named fields of etcd's earlier releases; additions.go lists them.
package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand"
	"net/http"
	"os"
	"reflect"
	"strings"
	"time"

	"dolmen.invalid/interop/internal/cluster"
)

// shown is how many differences are printed before the run ends.
const shown = 20

// patience is how long a stream may keep silent before what it has said is all.
const patience = 700 * time.Millisecond

// settle is how long what follows a call may take.
const settle = 300 * time.Millisecond

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "gateway:", err)
		os.Exit(1)
	}
}

func run() error {
	a := flag.String("a", "", "first server: host:port, or the path of a binary")
	b := flag.String("b", "", "second server")
	damaged := flag.Int("damaged", 2000, "damaged requests to send")
	seed := flag.Int64("seed", 1, "seed of the damage")
	verbose := flag.Bool("v", false, "print every answer")
	added := flag.String("additions", "", "comma separated names of what the second server must add to the first one's answers")
	flag.Parse()
	names := strings.FieldsFunc(*added, func(r rune) bool { return r == ',' })
	for _, name := range names {
		if additions[name] == nil {
			return fmt.Errorf("unknown addition %q", name)
		}
	}
	var servers []string
	for _, server := range []string{*a, *b} {
		if server == "" {
			return errors.New("both --a and --b are needed")
		}
		if strings.Contains(server, "/") {
			started, stop, err := start(server)
			if err != nil {
				return err
			}
			defer stop()
			server = started
		}
		servers = append(servers, server)
	}
	sent, differences := 0, 0
	compare := func(one request) {
		if differences >= shown {
			return
		}
		sent++
		first, second := one.send(servers[0]), one.send(servers[1])
		normalizeTimeout(first)
		complete(one, first, names)
		if *verbose {
			fmt.Printf("%s\n  %v\n", one, first)
		}
		if !reflect.DeepEqual(first, second) {
			differences++
			fmt.Printf("%s\n  a: %v\n  b: %v\n", one, first, second)
		}
	}
	for _, one := range requests() {
		compare(one)
		if one.headers["Grpc-Timeout"] != "" {
			// Neither server answers such a call after it has taken back what the call left behind.
			time.Sleep(settle)
		}
	}
	random := rand.New(rand.NewSource(*seed))
	for range *damaged {
		compare(damage(random))
	}
	fmt.Printf("gateway: %d requests, %d differences\n", sent, differences)
	if differences > 0 {
		return errors.New("the gateways differ")
	}
	return nil
}

// start runs one member and returns its address.
func start(binary string) (string, func(), error) {
	c, err := cluster.Run(cluster.Config{Binary: binary, Members: 1}, 30*time.Second)
	if err != nil {
		return "", nil, err
	}
	return c.Endpoints()[0], c.Stop, nil
}

// answer is what is compared.
type answer struct {
	Status  int
	Headers [3]string
	// One for each line.
	Bodies []any
	Error  string
}

// normalizeTimeout gives the usual message to a call that has timed out in Go etcd. Its gateway and its gRPC server each
// have a timer for the call, and the message depends on which of them fires first.
func normalizeTimeout(said answer) {
	const deadlineExceeded = json.Number("4")
	const reset = "stream terminated by RST_STREAM with error code: CANCEL"
	for _, body := range said.Bodies {
		if object, ok := body.(map[string]any); ok && object["code"] == deadlineExceeded && object["message"] == reset {
			object["message"] = context.DeadlineExceeded.Error()
		}
	}
}

func (one request) send(server string) answer {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	timer := time.AfterFunc(10*time.Second, cancel)
	defer timer.Stop()
	if one.stream {
		timer.Reset(patience)
	}
	request, err := http.NewRequestWithContext(ctx, one.method, "http://"+server+one.path, strings.NewReader(one.body))
	if err != nil {
		return answer{Error: err.Error()}
	}
	for name, value := range one.headers {
		request.Header.Set(name, value)
	}
	response, err := client.Do(request)
	if err != nil {
		// A stream that has nothing to say has no head either.
		return answer{Error: "no answer"}
	}
	defer response.Body.Close()
	result := answer{Status: response.StatusCode}
	for i, name := range []string{"Content-Type", "Grpc-Metadata-Content-Type", "Www-Authenticate"} {
		result.Headers[i] = response.Header.Get(name)
	}
	lines := bufio.NewReader(response.Body)
	for {
		line, err := lines.ReadBytes('\n')
		// How many pieces a snapshot comes in is each server's own.
		another := len(result.Bodies) > 0 && strings.HasSuffix(one.path, "/snapshot")
		if line = bytes.TrimSpace(line); len(line) > 0 && !another {
			result.Bodies = append(result.Bodies, masked(line))
		}
		if err != nil {
			if err != io.EOF && !one.stream {
				result.Error = err.Error()
			}
			return result
		}
		if one.stream {
			timer.Reset(patience)
		}
	}
}

var client = &http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}

// differ names fields whose values are each server's own.
var differ = map[string]bool{
	"cluster_id": true, "member_id": true, "raft_term": true, "memberID": true, "raftIndex": true, "raftTerm": true,
	"raftAppliedIndex": true, "leader": true, "dbSize": true, "dbSizeInUse": true, "dbSizeQuota": true, "hash": true,
	"blob": true, "remaining_bytes": true, "version": true, "storageVersion": true, "clientURLs": true, "peerURLs": true,
	"token": true,
}

func masked(line []byte) any {
	decoder := json.NewDecoder(bytes.NewReader(line))
	decoder.UseNumber()
	var value any
	if decoder.Decode(&value) != nil {
		return string(line)
	}
	if object, ok := value.(map[string]any); ok {
		if piece, ok := object["result"].(map[string]any); ok && piece["blob"] != nil {
			delete(piece, "remaining_bytes")
		}
	}
	return mask(value)
}

func mask(value any) any {
	switch value := value.(type) {
	case map[string]any:
		if value["peerURLs"] != nil {
			value["ID"] = "masked"
		}
		for name, field := range value {
			text, isText := field.(string)
			switch {
			// The version of a key is a number, and the same.
			case differ[name] && !(name == "version" && isText && !strings.Contains(text, ".")):
				value[name] = "masked"
			case name == "message" && isText:
				// protobuf for Go puts another kind of space there in some builds.
				value[name] = strings.ReplaceAll(text, "\u00a0", " ")
			default:
				value[name] = mask(field)
			}
		}
	case []any:
		for i := range value {
			value[i] = mask(value[i])
		}
	}
	return value
}
