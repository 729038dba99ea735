package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	v1 "k8s.io/api/core/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"
	namespaces "k8s.io/kubernetes/pkg/controller/namespace"
	"k8s.io/kubernetes/pkg/controller/volume/pvcprotection"
)

const (
	token = "a-token-of-this-run"
	// compaction is how often the API server compacts, and eventTTL how long events live, both in seconds.
	compaction, eventTTL = 5, 5
)

// cluster is a store, an API server above it, and what this program knows of them.
type cluster struct {
	members   []*process
	apiserver *process
	config    *rest.Config
	client    dynamic.Interface
	etcdctl   []string
	// front is the proxy or read replica that the API server calls, if any.
	front *process
	// metrics are the pages that count its calls.
	metrics []string

	watches *watchers
	// expected is what the namespace holds.
	expected contents
	// deletedAt is the last moment at which it did.
	deletedAt string
}

func startCluster(server, apiserver, dir, through string) (_ *cluster, err error) {
	certs, err := makeCertificates(dir)
	if err != nil {
		return nil, err
	}
	etcd, err := link(server, dir, "etcd")
	if err != nil {
		return nil, err
	}
	etcdctl, err := link(server, dir, "etcdctl")
	if err != nil {
		return nil, err
	}
	c := &cluster{}
	defer func() {
		if err != nil {
			c.stop()
		}
	}()
	var endpoints []string
	if c.members, endpoints, err = members(etcd, dir, certs, 3); err != nil {
		return nil, err
	}
	servers := strings.Join(endpoints, ",")
	c.etcdctl = []string{etcdctl, "--endpoints=" + servers, "--cacert=" + certs.authority, "--cert=" + certs.certificate, "--key=" + certs.key}
	if err = startAll(c.members...); err != nil {
		return nil, err
	}
	if endpoints, err = c.startFront(through, etcd, dir, endpoints, certs); err != nil {
		return nil, err
	}
	if c.apiserver, err = prepareAPIServer(apiserver, dir, strings.Join(endpoints, ","), certs); err != nil {
		return nil, err
	}
	c.config = &rest.Config{
		Host:            strings.TrimSuffix(c.apiserver.ready, "/readyz"),
		BearerToken:     token,
		TLSClientConfig: rest.TLSClientConfig{CAFile: certs.authority},
		QPS:             -1,
	}
	if c.client, err = dynamic.NewForConfig(c.config); err != nil {
		return nil, err
	}
	return c, startAll(c.apiserver)
}

func prepareAPIServer(binary, dir, servers string, certs *certificates) (*process, error) {
	ports, err := freePorts(1)
	if err != nil {
		return nil, err
	}
	tokens := filepath.Join(dir, "tokens.csv")
	if err := os.WriteFile(tokens, []byte(token+",admin,1,system:masters\n"), 0o600); err != nil {
		return nil, err
	}
	return &process{
		name: "kube-apiserver", tls: certs.client, token: token, log: filepath.Join(dir, "apiserver.log"),
		ready: fmt.Sprintf("https://127.0.0.1:%d/readyz", ports[0]),
		command: []string{
			binary, "--etcd-servers=" + servers,
			"--etcd-cafile=" + certs.authority, "--etcd-certfile=" + certs.certificate, "--etcd-keyfile=" + certs.key,
			"--bind-address=127.0.0.1", "--advertise-address=10.0.0.1", fmt.Sprintf("--secure-port=%d", ports[0]),
			"--tls-cert-file=" + certs.certificate, "--tls-private-key-file=" + certs.key,
			"--token-auth-file=" + tokens, "--authorization-mode=RBAC",
			"--service-account-issuer=https://kubernetes.default.svc", "--service-account-key-file=" + certs.key,
			"--service-account-signing-key-file=" + certs.key, "--service-cluster-ip-range=10.96.0.0/16",
			fmt.Sprintf("--etcd-compaction-interval=%ds", compaction), fmt.Sprintf("--event-ttl=%ds", eventTTL),
			// Nobody makes accounts for the pods here.
			"--disable-admission-plugins=ServiceAccount",
		},
	}, nil
}

// runControllers runs those without which a namespace does not end.
func (c *cluster) runControllers(ctx context.Context) error {
	client, err := kubernetes.NewForConfig(c.config)
	if err != nil {
		return err
	}
	metadata, err := metadata.NewForConfig(c.config)
	if err != nil {
		return err
	}
	factory := informers.NewSharedInformerFactory(client, 0)
	core := factory.Core().V1()
	resources := client.Discovery().ServerPreferredNamespacedResources
	ending := namespaces.NewNamespaceController(ctx, client, metadata, resources, core.Namespaces(), 0, v1.FinalizerKubernetes)
	claims, err := pvcprotection.NewPVCProtectionController(klog.FromContext(ctx), core.PersistentVolumeClaims(), core.Pods(), client)
	if err != nil {
		return err
	}
	factory.Start(ctx.Done())
	go ending.Run(ctx, 10)
	go claims.Run(ctx, 10)
	return nil
}

func (c *cluster) stop() {
	for _, p := range append([]*process{c.apiserver, c.front}, c.members...) {
		if err := p.stop(); err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
	}
}
