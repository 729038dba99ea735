// Configmaps is the client of `cargo xtask bench kubernetes`. It creates and gets ConfigMaps at random times, whether or
// not earlier calls have returned, and prints percentiles and the number of failed calls as JSON. The API server is the
// one in the file $KUBECONFIG, which must be JSON.
package main

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	mathrand "math/rand"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"
)

const (
	collection = "/api/v1/namespaces/default/configmaps"
	// existing is a ConfigMap that the controller manager publishes in each namespace.
	existing   = collection + "/kube-root-ca.crt"
	valueBytes = 4000
	timeout    = 10 * time.Second
)

type apiServer struct {
	client     http.Client
	url, token string
}

func connect() (*apiServer, error) {
	var config struct {
		Clusters []struct{ Cluster map[string]string }
		Users    []struct{ User map[string]string }
	}
	text, err := os.ReadFile(os.Getenv("KUBECONFIG"))
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(text, &config); err != nil {
		return nil, err
	}
	if len(config.Clusters) != 1 || len(config.Users) != 1 {
		return nil, fmt.Errorf("$KUBECONFIG must have one cluster and one user")
	}
	cluster := config.Clusters[0].Cluster
	authority, err := os.ReadFile(cluster["certificate-authority"])
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true}
	return &apiServer{http.Client{Transport: transport, Timeout: timeout}, cluster["server"], config.Users[0].User["token"]}, nil
}

func (s *apiServer) call(method, path string, body []byte) error {
	request, err := http.NewRequest(method, s.url+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+s.token)
	request.Header.Set("Content-Type", "application/json")
	response, err := s.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode >= http.StatusMultipleChoices {
		return fmt.Errorf("%s: %s", response.Status, answer)
	}
	return err
}

func (s *apiServer) get() error {
	return s.call(http.MethodGet, existing, nil)
}

func (s *apiServer) create() error {
	value := make([]byte, valueBytes/2)
	rand.Read(value)
	body := fmt.Appendf(nil, `{"metadata": {"name": "map-%x"}, "data": {"a": %q}}`, value[:8], hex.EncodeToString(value))
	return s.call(http.MethodPost, collection, body)
}

// outcomes holds the durations of one kind of call, in milliseconds, and how many of them failed.
type outcomes struct {
	lock   sync.Mutex
	millis []float64
	failed int
}

func (o *outcomes) measure(call func() error) {
	sent := time.Now()
	err := call()
	took := time.Since(sent)
	o.lock.Lock()
	defer o.lock.Unlock()
	o.millis = append(o.millis, took.Seconds()*1e3)
	if err != nil {
		o.failed++
	}
}

func (o *outcomes) percentile(percent int) float64 {
	if len(o.millis) == 0 {
		log.Fatal("no call was made: raise -rate or -duration")
	}
	slices.Sort(o.millis)
	return o.millis[len(o.millis)*percent/100]
}

func main() {
	rate := flag.Float64("rate", 20, "creates a second; there are as many gets")
	duration := flag.Duration("duration", 20*time.Second, "how long to send calls")
	flag.Parse()
	server, err := connect()
	if err == nil {
		// Opens the connection, and shows that later failures are not the client's.
		err = server.get()
	}
	if err != nil {
		log.Fatal(err)
	}

	var calls sync.WaitGroup
	var creates, gets outcomes
	random, end := mathrand.New(mathrand.NewSource(1)), time.Now().Add(*duration)
	meanPause := float64(time.Second) / (2 * *rate)
	for due := time.Now(); due.Before(end); due = due.Add(time.Duration(random.ExpFloat64() * meanPause)) {
		time.Sleep(time.Until(due))
		if random.Intn(2) == 0 {
			calls.Go(func() { gets.measure(server.get) })
		} else {
			calls.Go(func() { creates.measure(server.create) })
		}
	}
	calls.Wait()
	if err := json.NewEncoder(os.Stdout).Encode(map[string]float64{
		"failed":        float64(creates.failed + gets.failed),
		"create_p50_ms": creates.percentile(50),
		"create_p99_ms": creates.percentile(99),
		"get_p50_ms":    gets.percentile(50),
		"get_p99_ms":    gets.percentile(99),
	}); err != nil {
		log.Fatal(err)
	}
}
