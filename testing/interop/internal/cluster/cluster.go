// Package cluster runs members of an etcd-compatible server as processes on loopback, and takes them down again.
package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Config says what to run.
type Config struct {
	// Binary is the server; it is started under the name etcd.
	Binary string
	// Others are the servers of the second and further members, for a mixed cluster.
	Others []string
	// Members is how many, 1 or more.
	Members int
	// Spares is how many more may join later.
	Spares int
	// Dir holds data and logs, and stays. Empty: a temporary one, which goes when the cluster stops.
	Dir string
	// Flags are added to every member's command line.
	Flags []string
	// Hosts places each member and spare. Empty: all run on loopback, with their data in Dir.
	Hosts []Host
}

// Host is where a member runs.
type Host struct {
	// Client is host:port, and Peer a URL.
	Client, Peer string
	DataDir      string
	// Launcher precedes the server's command line, and must replace itself with the server.
	Launcher []string
}

// Member is one server process and what it needs to start again.
type Member struct {
	// Client is the client URL without scheme: host:port.
	Client string
	// DataDir is the member's data directory.
	DataDir string
	// Log is the file that takes the process's output.
	Log string

	name     string
	peer     string
	flags    []string
	launcher []string
	// initial lists the members that it is told of, and state is that of their cluster.
	initial []string
	state   string

	mu      sync.Mutex
	process *exec.Cmd
	done    chan struct{}
}

// Cluster is a set of members that know each other.
type Cluster struct {
	Members []*Member
	// Spares have an address and do not run.
	Spares []*Member

	// temporary is removed in the end, if there is one.
	temporary string
}

// Run starts a cluster, and waits until each member answers a linearizable read, as long as patience lasts.
func Run(config Config, patience time.Duration) (*Cluster, error) {
	c, err := prepare(config)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if err := c.Start(ctx); err != nil {
		c.Stop()
		return nil, err
	}
	return c, nil
}

func prepare(config Config) (*Cluster, error) {
	c := &Cluster{}
	dir := config.Dir
	var err error
	if dir == "" {
		dir, err = os.MkdirTemp("", "cluster")
		c.temporary = dir
	} else {
		err = os.MkdirAll(dir, 0o700)
	}
	if err != nil {
		return nil, err
	}
	hosts := config.Hosts
	if len(hosts) == 0 {
		if hosts, err = onLoopback(config.Members+config.Spares, dir); err != nil {
			return nil, err
		}
	}
	var initial []string
	for i, host := range hosts {
		m := &Member{
			name:     fmt.Sprintf("m%d", i),
			Client:   host.Client,
			peer:     host.Peer,
			DataDir:  host.DataDir,
			Log:      filepath.Join(dir, fmt.Sprintf("m%d.log", i)),
			flags:    config.Flags,
			launcher: host.Launcher,
		}
		binary := config.Binary
		if i > 0 && i <= len(config.Others) {
			binary = config.Others[i-1]
		}
		if err := m.Install(binary); err != nil {
			return nil, err
		}
		if i < config.Members {
			initial = append(initial, m.name+"="+m.peer)
			c.Members = append(c.Members, m)
		} else {
			c.Spares = append(c.Spares, m)
		}
	}
	for _, m := range c.Members {
		m.initial, m.state = initial, "new"
	}
	return c, nil
}

func onLoopback(count int, dir string) ([]Host, error) {
	ports, err := freePorts(2 * count)
	if err != nil {
		return nil, err
	}
	hosts := make([]Host, count)
	for i := range hosts {
		hosts[i] = Host{
			Client:  fmt.Sprintf("127.0.0.1:%d", ports[2*i]),
			Peer:    fmt.Sprintf("http://127.0.0.1:%d", ports[2*i+1]),
			DataDir: filepath.Join(dir, fmt.Sprintf("m%d.etcd", i)),
		}
	}
	return hosts, nil
}

// Endpoints lists the client addresses, also of members that may join later.
func (c *Cluster) Endpoints() []string {
	var all []string
	for _, m := range slices.Concat(c.Members, c.Spares) {
		all = append(all, m.Client)
	}
	return all
}

// Start starts all members and waits until each answers a linearizable read.
func (c *Cluster) Start(ctx context.Context) error {
	for _, m := range c.Members {
		if err := m.Start(); err != nil {
			return err
		}
	}
	return c.WaitReady(ctx)
}

// WaitReady waits until each member answers a linearizable read.
func (c *Cluster) WaitReady(ctx context.Context) error {
	for _, m := range c.Members {
		if err := m.WaitReady(ctx); err != nil {
			return fmt.Errorf("%s: %w (see %s)", m.name, err, m.Log)
		}
	}
	return nil
}

// Stop kills all members.
func (c *Cluster) Stop() {
	for _, m := range slices.Concat(c.Members, c.Spares) {
		m.Kill()
	}
	if c.temporary != "" {
		_ = os.RemoveAll(c.temporary)
	}
}

// Install says which server the member runs from its next start on.
func (m *Member) Install(binary string) error {
	binary, err := filepath.Abs(binary)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(m.programs(), 0o700); err != nil {
		return err
	}
	_ = os.Remove(m.program())
	return os.Symlink(binary, m.program())
}

func (m *Member) programs() string { return strings.TrimSuffix(m.Log, ".log") + ".bin" }

// program is called etcd, which is how a binary with several names knows what it is.
func (m *Member) program() string { return filepath.Join(m.programs(), "etcd") }

// Start starts the process.
func (m *Member) Start() error {
	log, err := os.OpenFile(m.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	command := slices.Concat(m.launcher, []string{
		m.program(),
		"--name=" + m.name,
		"--data-dir=" + m.DataDir,
		"--listen-client-urls=http://" + m.Client,
		"--advertise-client-urls=http://" + m.Client,
		"--listen-peer-urls=" + m.peer,
		"--initial-advertise-peer-urls=" + m.peer,
		"--initial-cluster=" + strings.Join(m.initial, ","),
		"--initial-cluster-token=interop",
		"--initial-cluster-state=" + m.state,
	}, m.flags)
	process := exec.Command(command[0], command[1:]...)
	process.Stdout, process.Stderr = log, log
	if err := process.Start(); err != nil {
		return err
	}
	done := make(chan struct{})
	go func() {
		_ = process.Wait()
		close(done)
	}()
	m.mu.Lock()
	m.process, m.done = process, done
	m.mu.Unlock()
	return nil
}

// Kill ends the process with SIGKILL and waits for its end.
func (m *Member) Kill() {
	m.mu.Lock()
	process, done := m.process, m.done
	m.mu.Unlock()
	if process != nil {
		_ = process.Process.Kill()
		<-done
	}
}

// Terminate asks the process to stop, as a service manager does, and waits for its end. It is killed when that takes too long.
func (m *Member) Terminate(patience time.Duration) error {
	m.mu.Lock()
	process, done := m.process, m.done
	m.mu.Unlock()
	if err := process.Process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	select {
	case <-done:
		return nil
	case <-time.After(patience):
		m.Kill()
		return fmt.Errorf("%s did not stop within %s (see %s)", m.name, patience, m.Log)
	}
}

// String is the member's name.
func (m *Member) String() string { return m.name }

// PeerURL is where the other members reach it.
func (m *Member) PeerURL() string { return m.peer }

// Process is the one that was started last.
func (m *Member) Process() *os.Process {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.process.Process
}

// ExitState tells how the last process ended. It must have exited.
func (m *Member) ExitState() *os.ProcessState {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.process.ProcessState
}

// Exited tells whether no process runs: it ended by itself, was killed, or never started.
func (m *Member) Exited() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.process == nil {
		return true
	}
	select {
	case <-m.done:
		return true
	default:
		return false
	}
}

// WaitReady waits until the member answers a linearizable read.
func (m *Member) WaitReady(ctx context.Context) error {
	client, err := Dial(m.Client)
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		_, err := client.Get(attempt, "ready")
		cancel()
		if err == nil {
			return nil
		}
		if m.Exited() {
			return errors.New("the process ended")
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("not ready: %w", err)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// Leads tells whether the member is the leader.
func (m *Member) Leads() bool {
	client, err := Dial(m.Client)
	if err != nil {
		return false
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	status, err := client.Status(ctx, m.Client)
	return err == nil && status.Leader == status.Header.MemberId
}

// HandOver moves leadership to another member, if this one leads.
func (m *Member) HandOver(to *Member, patience time.Duration) error {
	client, err := Dial(m.Client)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	own, err := client.Status(ctx, m.Client)
	if err != nil || own.Leader != own.Header.MemberId {
		return err
	}
	other, err := client.Status(ctx, to.Client)
	if err != nil {
		return err
	}
	_, err = client.MoveLeader(ctx, other.Header.MemberId)
	return err
}

// Dial makes a silent client that reconnects quickly.
func Dial(endpoints ...string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Endpoints:   endpoints,
		DialTimeout: 5 * time.Second,
		Logger:      zap.NewNop(),
	})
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
