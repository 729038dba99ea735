package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"math/big"
	"net"
	"time"
)

// cert is a certificate while it is made, and then with its encoding.
type cert struct {
	x509.Certificate
	key crypto.Signer
	// version1 drops the version and all extensions. The issuer must have a key on P-256.
	version1 bool
	der      []byte
}

// change makes a certificate differ from the ordinary one.
type change func(*cert)

var issued int64

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func curveKey(curve elliptic.Curve) crypto.Signer { return must(ecdsa.GenerateKey(curve, rand.Reader)) }

// issue makes a certificate with a name of its own. Without an issuer, it signs itself.
func issue(issuer *cert, changes ...change) *cert {
	issued++
	c := &cert{key: curveKey(elliptic.P256())}
	c.SerialNumber, c.Subject = big.NewInt(issued), pkix.Name{CommonName: fmt.Sprint("certificate ", issued)}
	c.NotBefore, c.NotAfter = time.Now().Add(-48*time.Hour), time.Now().Add(48*time.Hour)
	for _, change := range changes {
		if change != nil {
			change(c)
		}
	}
	if issuer == nil {
		issuer = c
	}
	c.der = must(x509.CreateCertificate(rand.Reader, &c.Certificate, &issuer.Certificate, c.key.Public(), issuer.key))
	if c.version1 {
		c.der = asVersion1(c.der, issuer.key)
	}
	return c
}

func asVersion1(der []byte, signer crypto.Signer) []byte {
	return signAgain(der, signer, 1, 7)
}

// signAgain keeps only some of the signed fields of a certificate or a revocation list.
func signAgain(der []byte, signer crypto.Signer, from, to int) []byte {
	var parts, fields []asn1.RawValue
	must(asn1.Unmarshal(der, &parts))
	must(asn1.Unmarshal(parts[0].FullBytes, &fields))
	signed := must(asn1.Marshal(fields[from:to]))
	hash := sha256.Sum256(signed)
	signature := must(signer.Sign(rand.Reader, hash[:], crypto.SHA256))
	bits := asn1.BitString{Bytes: signature, BitLength: 8 * len(signature)}
	return must(asn1.Marshal([]any{asn1.RawValue{FullBytes: signed}, parts[1], bits}))
}

func authority(c *cert) {
	c.IsCA, c.BasicConstraintsValid, c.KeyUsage = true, true, x509.KeyUsageCertSign
}

func loopback(c *cert) { c.IPAddresses = []net.IP{{127, 0, 0, 1}} }

// extension adds one whose value is the encoding of value.
func extension(critical bool, value any, id ...int) change {
	return func(c *cert) {
		added := pkix.Extension{Id: id, Critical: critical, Value: must(asn1.Marshal(value))}
		c.ExtraExtensions = append(c.ExtraExtensions, added)
	}
}

func both(first, second change) change {
	return func(c *cert) {
		first(c)
		second(c)
	}
}
