package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// startFront starts what stands between the API server and the members, which must be running, and returns the API server's
// endpoints.
func (c *cluster) startFront(through, etcd, dir string, endpoints []string, certs *certificates) ([]string, error) {
	if through == "members" {
		for _, endpoint := range endpoints {
			c.metrics = append(c.metrics, endpoint+"/metrics")
		}
		return endpoints, nil
	}
	ports, err := freePorts(2)
	if err != nil {
		return nil, err
	}
	address := fmt.Sprintf("127.0.0.1:%d", ports[0])
	client, peer := "https://"+address, fmt.Sprintf("https://127.0.0.1:%d", ports[1])
	switch through {
	case "proxy":
		c.metrics = []string{client + "/proxy/metrics"}
		c.front = &process{
			name: "proxy", tls: certs.client, ready: client + "/health", log: filepath.Join(dir, "proxy.log"),
			command: []string{
				etcd, "grpc-proxy", "start", "--listen-addr=" + address, "--endpoints=" + strings.Join(endpoints, ","),
				"--cacert=" + certs.authority, "--cert=" + certs.certificate, "--key=" + certs.key,
				"--trusted-ca-file=" + certs.authority, "--cert-file=" + certs.certificate, "--key-file=" + certs.key,
			},
		}
	case "replica":
		initial, err := c.addLearner("replica", peer)
		if err != nil {
			return nil, err
		}
		c.metrics = []string{client + "/metrics"}
		c.front = member(etcd, dir, "replica", client, peer, initial, certs)
		c.front.command = append(c.front.command, "--initial-cluster-state=existing", "--read-replica")
	default:
		return nil, fmt.Errorf("--through %q: expected members, proxy or replica", through)
	}
	return []string{client}, startAll(c.front)
}

// addLearner returns the --initial-cluster of the new member.
func (c *cluster) addLearner(name, peer string) ([]string, error) {
	ctx := context.Background()
	var added struct {
		Members []struct {
			Name     string
			PeerURLs []string
		}
	}
	// Members refuse changes until they have been connected for a while.
	err := eventually(ctx, func() []string {
		if err := c.tool(ctx, &added, "member", "add", name, "--learner", "--peer-urls="+peer, "--write-out=json"); err != nil {
			return []string{err.Error()}
		}
		return nil
	})
	initial := []string{name + "=" + peer}
	for _, m := range added.Members {
		if !slices.Contains(m.PeerURLs, peer) {
			initial = append(initial, m.Name+"="+m.PeerURLs[0])
		}
	}
	return initial, err
}

// streamed checks that the API server's endpoints have answered RangeStream. If they refuse it, the API server silently reads pages.
func (c *cluster) streamed(ctx context.Context) (string, error) {
	client := http.Client{Timeout: patience, Transport: &http.Transport{TLSClientConfig: c.apiserver.tls, DisableKeepAlives: true}}
	calls := 0.0
	for _, url := range c.metrics {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return "", err
		}
		response, err := client.Do(request)
		if err != nil {
			return "", err
		}
		page, err := io.ReadAll(response.Body)
		response.Body.Close()
		if err != nil {
			return "", err
		}
		for line := range strings.Lines(string(page)) {
			series, value, _ := strings.Cut(strings.TrimSpace(line), " ")
			if strings.HasPrefix(series, `grpc_server_handled_total{grpc_code="OK",grpc_method="RangeStream",`) {
				count, err := strconv.ParseFloat(value, 64)
				if err != nil {
					return "", err
				}
				calls += count
			}
		}
	}
	if calls == 0 {
		return "", fmt.Errorf("no call of RangeStream has succeeded, according to %v; the API server makes them from 1.37 on", c.metrics)
	}
	return fmt.Sprintf("%.0f calls of RangeStream", calls), nil
}
