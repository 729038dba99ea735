package main

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"time"
)

// revocationList makes a list of version 2, in DER, that revokes one certificate.
func revocationList(issuer, revoked *cert) []byte {
	signer := must(x509.ParseCertificate(issuer.der))
	signer.KeyUsage |= x509.KeyUsageCRLSign
	list := &x509.RevocationList{
		Number: big.NewInt(1), ThisUpdate: time.Now(), NextUpdate: time.Now().Add(48 * time.Hour),
		RevokedCertificateEntries: []x509.RevocationListEntry{{SerialNumber: revoked.SerialNumber, RevocationTime: time.Now()}},
	}
	return must(x509.CreateRevocationList(rand.Reader, list, signer, issuer.key))
}

// listAsVersion1 drops the version and the extensions, as in the lists of a plain `openssl ca -gencrl`.
func listAsVersion1(der []byte, issuer *cert) []byte {
	return signAgain(der, issuer.key, 1, 6)
}

// revocation presents a good and a revoked certificate to both ports, with a list of each version.
func (s *subject) revocation(good chain) {
	issuer := good.trusted[0]
	revoked := chain{presented: []*cert{issue(issuer, loopback)}}
	list := revocationList(issuer, revoked.presented[0])
	s.revoking("a list of version 2", list, good, revoked)
	// With such a list, etcd 3.7 refuses every client.
	if !s.isEtcd {
		s.revoking("a list of version 1", listAsVersion1(list, issuer), good, revoked)
	}
}

func (s *subject) revoking(form string, list []byte, good, revoked chain) {
	s.write("revoked.crl", list)
	m := s.serveWith([]string{"--client-crl-file=revoked.crl", "--peer-crl-file=revoked.crl"})
	defer m.stop()
	s.check("the start", form, accepted, true, m.ready(good.certificate()))
	for place, address := range map[string]string{"client port": m.client, "peer port": m.peer} {
		s.check(place, "not in "+form, accepted, true, get(address, good.certificate(), tls.VersionTLS13))
		s.check(place, "in "+form, refused, true, get(address, revoked.certificate(), tls.VersionTLS13))
	}
}
