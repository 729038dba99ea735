package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

const patience = time.Minute

// process is a server of this run: a member of the store, a proxy, or the API server.
type process struct {
	name    string
	command []string
	// ready answers 200 once it serves.
	ready string
	// token is shown to it.
	token string
	tls   *tls.Config
	log   string

	running *exec.Cmd
	done    chan struct{}
}

// members prepares the store: each with the certificate for clients and for each other.
func members(server, dir string, certs *certificates, count int) ([]*process, []string, error) {
	ports, err := freePorts(2 * count)
	if err != nil {
		return nil, nil, err
	}
	var all []*process
	var initial, endpoints []string
	for i := range count {
		initial = append(initial, fmt.Sprintf("m%d=https://127.0.0.1:%d", i, ports[2*i+1]))
		endpoints = append(endpoints, fmt.Sprintf("https://127.0.0.1:%d", ports[2*i]))
	}
	for i, client := range endpoints {
		name, peer, _ := strings.Cut(initial[i], "=")
		all = append(all, member(server, dir, name, client, peer, initial, certs))
	}
	return all, endpoints, nil
}

func member(server, dir, name, client, peer string, initial []string, certs *certificates) *process {
	return &process{
		name: name, tls: certs.client, ready: client + "/health", log: filepath.Join(dir, name+".log"),
		command: []string{
			server, "--name=" + name, "--data-dir=" + filepath.Join(dir, name+".etcd"),
			"--listen-client-urls=" + client, "--advertise-client-urls=" + client,
			"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer,
			"--initial-cluster=" + strings.Join(initial, ","),
			"--cert-file=" + certs.certificate, "--key-file=" + certs.key,
			"--client-cert-auth", "--trusted-ca-file=" + certs.authority,
			"--peer-cert-file=" + certs.certificate, "--peer-key-file=" + certs.key,
			"--peer-client-cert-auth", "--peer-trusted-ca-file=" + certs.authority,
		},
	}
}

// startAll runs the processes and waits until they serve.
func startAll(group ...*process) error {
	var err error
	for _, p := range group {
		err = errors.Join(err, p.start())
	}
	for _, p := range group {
		if err == nil {
			err = p.waitReady()
		}
	}
	return err
}

// start runs the process.
func (p *process) start() error {
	log, err := os.OpenFile(p.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	p.running = exec.Command(p.command[0], p.command[1:]...)
	p.running.Stdout, p.running.Stderr = log, log
	if err := p.running.Start(); err != nil {
		return err
	}
	p.done = make(chan struct{})
	go func() {
		_ = p.running.Wait()
		close(p.done)
	}()
	return nil
}

func (p *process) waitReady() error {
	client := http.Client{Timeout: 2 * time.Second, Transport: &http.Transport{TLSClientConfig: p.tls, DisableKeepAlives: true}}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	for {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, p.ready, nil)
		if err != nil {
			return err
		}
		request.Header.Set("Authorization", "Bearer "+p.token)
		if response, err := client.Do(request); err == nil {
			response.Body.Close()
			if response.StatusCode == http.StatusOK {
				return nil
			}
		}
		select {
		case <-p.done:
			return fmt.Errorf("%s has ended: see %s", p.name, p.log)
		case <-ctx.Done():
			return fmt.Errorf("%s does not serve: see %s", p.name, p.log)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// stop asks the process to end, as a service manager does, and kills it when that takes too long.
func (p *process) stop() error {
	if p == nil || p.done == nil || p.ended() {
		return nil
	}
	if err := p.running.Process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	select {
	case <-p.done:
		return nil
	case <-time.After(patience):
		_ = p.running.Process.Kill()
		<-p.done
		return errors.New(p.name + " did not stop")
	}
}

func (p *process) ended() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// freePorts asks the system for ports that are free now.
func freePorts(count int) ([]int, error) {
	var ports []int
	for range count {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer listener.Close()
		ports = append(ports, listener.Addr().(*net.TCPAddr).Port)
	}
	return ports, nil
}
