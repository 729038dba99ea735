package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"time"
)

// certificates are the files of an authority made for one run, and of what it has signed: one certificate for members, the API
// server and its clients. It has no common name, so that a proxy may show it too. The key also signs tokens of service accounts.
type certificates struct {
	authority, certificate, key string
	client                      *tls.Config
}

func makeCertificates(dir string) (*certificates, error) {
	c := &certificates{
		authority:   filepath.Join(dir, "authority.pem"),
		certificate: filepath.Join(dir, "certificate.pem"),
		key:         filepath.Join(dir, "key.pem"),
	}
	authority := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               pkix.Name{CommonName: "authority"},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(24 * time.Hour),
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(2),
		Subject:      pkix.Name{Organization: []string{"test"}},
		NotBefore:    authority.NotBefore,
		NotAfter:     authority.NotAfter,
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IPAddresses:  []net.IP{net.IPv4(127, 0, 0, 1)},
	}
	authorityKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	leafKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	for path, signed := range map[string]*x509.Certificate{c.authority: authority, c.certificate: leaf} {
		key := &authorityKey.PublicKey
		if signed == leaf {
			key = &leafKey.PublicKey
		}
		der, err := x509.CreateCertificate(rand.Reader, signed, authority, key, authorityKey)
		if err != nil {
			return nil, err
		}
		if err := writePem(path, "CERTIFICATE", der); err != nil {
			return nil, err
		}
	}
	der, err := x509.MarshalECPrivateKey(leafKey)
	if err != nil {
		return nil, err
	}
	if err := writePem(c.key, "EC PRIVATE KEY", der); err != nil {
		return nil, err
	}
	own, err := tls.LoadX509KeyPair(c.certificate, c.key)
	if err != nil {
		return nil, err
	}
	trusted := x509.NewCertPool()
	bytes, err := os.ReadFile(c.authority)
	if err != nil {
		return nil, err
	}
	trusted.AppendCertsFromPEM(bytes)
	c.client = &tls.Config{RootCAs: trusted, Certificates: []tls.Certificate{own}}
	return c, nil
}

func writePem(path, kind string, der []byte) error {
	return os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600)
}
