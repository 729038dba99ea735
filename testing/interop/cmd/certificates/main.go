// Command certificates presents a matrix of certificate chains, keys and files to etcd and to the server under test, on
// the client port, on the peer port in both directions and in etcdctl, and checks what each of them accepts.
package main

import (
	"crypto/tls"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// subject is a server with its etcdctl, and the outcome of its checks.
type subject struct {
	name          string
	isEtcd        bool
	etcd, etcdctl string
	// dir holds ca.pem, cert.pem and key.pem, and all that is written.
	dir           string
	checks, wrong int
}

func main() {
	server := flag.String("server", "", "the server under test, which is also its own etcdctl")
	etcd := flag.String("etcd", "", "Go etcd")
	etcdctl := flag.String("etcdctl", "", "Go etcdctl")
	flag.Parse()
	if *server == "" || *etcd == "" || *etcdctl == "" {
		flag.Usage()
		os.Exit(2)
	}
	if !run(*server, *etcd, *etcdctl) {
		os.Exit(1)
	}
}

func run(server, etcd, etcdctl string) bool {
	dir := must(os.MkdirTemp("", "certificates"))
	defer os.RemoveAll(dir)
	chains := allChains()
	pairs := allPairs(chains[0].trusted[0])
	var trusted []byte
	for _, chain := range chains {
		for _, root := range chain.trusted {
			trusted = append(trusted, block("CERTIFICATE", root.der)...)
		}
	}
	good := true
	for _, s := range []*subject{{name: "etcd", isEtcd: true}, {name: "server"}} {
		s.dir = must(os.MkdirTemp(dir, s.name))
		s.etcd, s.etcdctl = etcd, etcdctl
		if !s.isEtcd {
			s.etcd, s.etcdctl = s.link(server, "etcd"), s.link(server, "etcdctl")
		}
		s.write("ca.pem", trusted)
		s.use(pairs[0])
		s.ports(chains)
		s.dialling(chains)
		s.tool(chains)
		s.revocation(chains[0])
		for _, pair := range pairs {
			s.own(pair, chains[0])
		}
		fmt.Printf("certificates: %s: %d checks, %d wrong\n", s.name, s.checks, s.wrong)
		good = good && s.wrong == 0
	}
	return good
}

func (s *subject) link(binary, name string) string {
	path := filepath.Join(s.dir, name)
	return must(path, os.Symlink(must(filepath.Abs(binary)), path))
}

func (s *subject) write(name string, content []byte) {
	must(0, os.WriteFile(filepath.Join(s.dir, name), content, 0o600))
}

func (s *subject) use(p pair) {
	s.write("cert.pem", p.cert)
	s.write("key.pem", p.key)
}

// check counts one outcome: err is nil if the form was accepted.
func (s *subject) check(place, form string, v verdict, asClient bool, err error) {
	expected := v == accepted || v == onlyClients && asClient || v == onlyEtcd && s.isEtcd || v == onlyDolmen && !s.isEtcd
	s.checks++
	if expected != (err == nil) {
		s.wrong++
		fmt.Printf("%s, %s: %s: expected accepted=%t, got error %v\n", s.name, place, form, expected, err)
	}
}

var versions = []uint16{tls.VersionTLS12, tls.VersionTLS13}

// ports presents each chain as a client's and as a peer's.
func (s *subject) ports(chains []chain) {
	m := s.serve()
	defer m.stop()
	must(0, m.ready(chains[0].certificate()))
	for _, chain := range chains {
		for _, version := range versions {
			s.check("client port, "+tls.VersionName(version), chain.name, chain.verdict, true, get(m.client, chain.certificate(), version))
			s.check("peer port, "+tls.VersionName(version), chain.name, chain.verdict, true, get(m.peer, chain.certificate(), version))
		}
	}
}

// dialling starts a member whose peers each present one chain.
func (s *subject) dialling(chains []chain) {
	var peers []*listener
	var addresses []string
	for _, chain := range chains {
		peer := listen(chain.certificate())
		defer peer.Close()
		peers, addresses = append(peers, peer), append(addresses, peer.Addr().String())
	}
	m := s.serve(addresses...)
	defer m.stop()
	for i, chain := range chains {
		s.check("dialling a peer", chain.name, chain.verdict, false, peers[i].outcome(m.process))
	}
}

// tool presents each chain to etcdctl as a server's.
func (s *subject) tool(chains []chain) {
	for _, chain := range chains {
		_, err := s.ask(chain)
		s.check("etcdctl", chain.name, chain.verdict, false, err)
	}
}

// ask runs etcdctl against a server with this chain, and returns its output and whether it sent a request.
func (s *subject) ask(server chain) (string, error) {
	l := listen(server.certificate())
	defer l.Close()
	p := s.start(s.etcdctl, "--endpoints=https://"+l.Addr().String(), "--cacert=ca.pem", "--cert=cert.pem", "--key=key.pem", "get", "k")
	err := l.outcome(p)
	return p.stop(), err
}

// own gives the files to the server and to etcdctl as their own.
func (s *subject) own(p pair, other chain) {
	s.use(p)
	m := s.serve()
	err := m.ready(other.certificate())
	for _, version := range versions {
		for _, address := range []string{m.client, m.peer} {
			if err == nil {
				err = get(address, other.certificate(), version)
			}
		}
	}
	s.check("the server's files", p.name, p.verdict, true, err)
	log := m.stop()
	output, err := s.ask(other)
	s.check("etcdctl's files", p.name, p.verdict, true, err)
	for _, said := range []string{log, output} {
		if !s.isEtcd && !strings.Contains(said, p.says) {
			s.wrong++
			fmt.Printf("%s: %s: expected %q in\n%s\n", s.name, p.name, p.says, said)
		}
	}
}
