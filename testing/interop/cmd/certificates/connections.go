package main

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"time"
)

const patience = 30 * time.Second

type process struct {
	command *exec.Cmd
	output  bytes.Buffer
	ended   chan struct{}
}

func (s *subject) start(binary string, arguments ...string) *process {
	p := &process{command: exec.Command(binary, arguments...), ended: make(chan struct{})}
	p.command.Dir, p.command.Stdout, p.command.Stderr = s.dir, &p.output, &p.output
	must(0, p.command.Start())
	go func() {
		_ = p.command.Wait()
		close(p.ended)
	}()
	return p
}

// stop kills the process and returns its output.
func (p *process) stop() string {
	_ = p.command.Process.Kill()
	<-p.ended
	return p.output.String()
}

type member struct {
	*process
	client, peer string
}

// serve starts a member that requires certificates on both ports, in a cluster with peers at these addresses.
func (s *subject) serve(peers ...string) member {
	return s.serveWith(nil, peers...)
}

// serveWith is serve with further flags.
func (s *subject) serveWith(flags []string, peers ...string) member {
	client, peer := must(net.Listen("tcp", "127.0.0.1:0")), must(net.Listen("tcp", "127.0.0.1:0"))
	m := member{client: client.Addr().String(), peer: peer.Addr().String()}
	must(0, errors.Join(client.Close(), peer.Close()))
	cluster := "m=https://" + m.peer
	for i, address := range peers {
		cluster += fmt.Sprintf(",p%d=https://%s", i, address)
	}
	m.process = s.start(s.etcd, append(flags, "--name=m", "--data-dir="+must(os.MkdirTemp(s.dir, "data")), "--initial-cluster="+cluster,
		"--listen-client-urls=https://"+m.client, "--advertise-client-urls=https://"+m.client,
		"--listen-peer-urls=https://"+m.peer, "--initial-advertise-peer-urls=https://"+m.peer,
		"--client-cert-auth", "--trusted-ca-file=ca.pem", "--cert-file=cert.pem", "--key-file=key.pem",
		"--peer-client-cert-auth", "--peer-trusted-ca-file=ca.pem", "--peer-cert-file=cert.pem", "--peer-key-file=key.pem",
		"--heartbeat-interval=20", "--election-timeout=100", "--unsafe-no-fsync")...)
	return m
}

// ready waits until the client port answers.
func (m member) ready(certificate *tls.Certificate) error {
	for deadline := time.Now().Add(patience); ; {
		err := get(m.client, certificate, tls.VersionTLS13)
		if err == nil || time.Now().After(deadline) {
			return err
		}
		select {
		case <-m.ended:
			return fmt.Errorf("the server ended: %s", m.stop())
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// get asks a port for its version. The server must have the key of its certificate, whoever has signed that.
func get(address string, certificate *tls.Certificate, version uint16) error {
	connection, err := tls.DialWithDialer(&net.Dialer{Timeout: patience}, "tcp", address, &tls.Config{
		MinVersion: version, MaxVersion: version, InsecureSkipVerify: true,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return certificate, nil },
	})
	if err != nil {
		return err
	}
	defer connection.Close()
	_ = connection.SetDeadline(time.Now().Add(patience))
	if _, err := io.WriteString(connection, "GET /version HTTP/1.1\r\nHost: m\r\n\r\n"); err != nil {
		return err
	}
	_, err = http.ReadResponse(bufio.NewReader(connection), nil)
	return err
}

// listener reports whether the first client that completes or rejects a handshake went on to send something.
type listener struct {
	net.Listener
	first chan error
}

func listen(certificate *tls.Certificate) *listener {
	config := &tls.Config{Certificates: []tls.Certificate{*certificate}, ClientAuth: tls.RequireAnyClientCert, NextProtos: []string{"h2"}}
	l := &listener{must(tls.Listen("tcp", "127.0.0.1:0", config)), make(chan error, 1)}
	go func() {
		for {
			connection, err := l.Accept()
			if err != nil {
				return
			}
			_ = connection.SetDeadline(time.Now().Add(patience))
			_, err = connection.Read(make([]byte, 1))
			_ = connection.Close()
			// A client on a busy machine may give up without a verdict, and comes again.
			if failed := (*net.OpError)(nil); err == nil || errors.As(err, &failed) && failed.Op == "remote error" {
				l.first <- err
				return
			}
		}
	}()
	return l
}

// outcome waits for the verdict of the client.
func (l *listener) outcome(client *process) error {
	select {
	case err := <-l.first:
		return err
	case <-client.ended:
		return fmt.Errorf("the client ended: %s", client.stop())
	case <-time.After(patience):
		panic("no verdict from " + client.command.Path + ": " + client.stop())
	}
}
