package main

// Certificates whose encoding matters. Only those of the CA trials are verified, so the others keep their first signature.

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"net"
	"slices"
	"time"
)

type authority struct {
	certificate *x509.Certificate
	key         ed25519.PrivateKey
}

func template(name string) *x509.Certificate {
	return &x509.Certificate{
		SerialNumber: big.NewInt(1),
		Subject:      pkix.Name{CommonName: name},
		NotBefore:    time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC),
		NotAfter:     time.Date(2220, 1, 1, 0, 0, 0, 0, time.UTC),
		IPAddresses:  []net.IP{net.IPv4(127, 0, 0, 1)},
	}
}

func (t *trial) authority(name string) authority {
	key, own := ed25519.NewKeyFromSeed(randomBytes(t.Rand, ed25519.SeedSize)), template(name)
	own.IsCA, own.BasicConstraintsValid, own.KeyUsage = true, true, x509.KeyUsageCertSign
	return authority{must(x509.ParseCertificate(must(x509.CreateCertificate(t, own, own, key.Public(), key)))), key}
}

func (ca authority) issue(public crypto.PublicKey) []byte {
	return must(x509.CreateCertificate(nil, template("leaf"), ca.certificate, public, ca.key))
}

// identity is a certificate for the CA's own key, which saves generating another.
func (ca authority) identity() tls.Certificate {
	return tls.Certificate{Certificate: [][]byte{ca.issue(ca.key.Public())}, PrivateKey: ca.key}
}

// The positions of fields in a TBSCertificate.
const (
	serialField     = 1
	validityField   = 4
	subjectField    = 5
	publicKeyField  = 6
	extensionsField = 7
)

// certificateBlock issues a certificate in one of its forms.
func (t *trial) certificateBlock(ca authority, public crypto.PublicKey) block {
	plain := ca.issue(public)
	outer := split(plain)
	fields := split(outer[0])
	from := func(fields ...[]byte) []byte { return sequence(sequence(fields...), outer[1], outer[2]) }
	with := func(at int, field ...[]byte) []byte {
		return from(slices.Replace(slices.Clone(fields), at, at+1, field...)...)
	}
	named := func(tag byte, name string) []byte {
		return with(subjectField, sequence(element(0x31, sequence(oid(2, 5, 4, 3), element(tag, []byte(name))))))
	}
	valid := func(tag byte, first, last string) []byte {
		return with(validityField, sequence(element(tag, []byte(first)), element(tag, []byte(last))))
	}
	critical := sequence(oid(1, 3, 6, 1, 4, 1, 32473, 1), element(0x01, []byte{0xff}), octets([]byte{5, 0}))
	forms := []form[[]byte]{
		{"version 3", 20, plain},
		{"version 1", 8, from(fields[serialField:extensionsField]...)},
		{"serial number 0", 2, with(serialField, integer(0))},
		{"a serial number of 32 bytes", 2, with(serialField, element(0x02, bytes.Repeat([]byte{0x11}, 32)))},
		{"no subject", 2, with(subjectField, sequence())},
		{"a name in T.61", 2, named(0x14, "Z\xfcrich")},
		{"a name in UCS-2", 2, named(0x1e, "\x00a\x00\xfc")},
		{"a printable name with an asterisk", 2, named(0x13, "*.example")},
		{"expired", 2, valid(0x17, "600101000000Z", "691231235959Z")},
		{"times without seconds", 2, valid(0x17, "2001010000Z", "4901010000Z")},
		{"times with an offset", 2, valid(0x18, "20200101000000+0100", "99991230235959-0500")},
		{"a unique identifier", 2, with(publicKeyField, fields[publicKeyField], element(0x82, []byte{0, 7}))},
		{"an unknown critical extension", 2, with(extensionsField, element(0xa3, sequence(critical)))},
		{"a negative serial number", 1, with(serialField, integer(-5))},
		{"a repeated extension", 1, with(extensionsField, element(0xa3, sequence(critical, critical)))},
		{"bytes after the certificate", 1, append(slices.Clone(plain), 0)},
		{"a truncated certificate", 1, plain[:t.Intn(len(plain))]},
	}
	if public, ok := public.(*ecdsa.PublicKey); ok {
		compressed := sequence(split(fields[publicKeyField])[0], bitString(compress(public)))
		forms = append(forms, form[[]byte]{"a compressed point", 1, with(publicKeyField, compressed)})
	}
	return block{label: "CERTIFICATE", der: choose(t, forms)}
}
