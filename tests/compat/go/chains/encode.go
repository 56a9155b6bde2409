package main

// Keys and certificates. The encoder is our own, because x509.CreateCertificate refuses to write most faults.

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	cryptorand "crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"math/rand/v2"
	"slices"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func der(tag byte, parts ...[]byte) []byte {
	contents := slices.Concat(parts...)
	length := []byte{byte(len(contents))}
	if len(contents) >= 0x80 {
		length = big.NewInt(int64(len(contents))).Bytes()
		length = append([]byte{0x80 | byte(len(length))}, length...)
	}
	return slices.Concat([]byte{tag}, length, contents)
}

func sequence(parts ...[]byte) []byte   { return der(0x30, parts...) }
func text(tag byte, text string) []byte { return der(tag, []byte(text)) }
func integer(number int8) []byte        { return der(2, []byte{byte(number)}) }
func oid(dotted string) []byte          { return der(6, must(must(x509.ParseOID(dotted)).MarshalBinary())) }

var (
	null    = der(5)
	boolYes = der(1, []byte{0xff})
)

func name(tag byte, commonName string) []byte {
	return sequence(der(0x31, sequence(oid("2.5.4.3"), text(tag, commonName))))
}

func encodePEM(certificates [][]byte) (text []byte) {
	for _, certificate := range certificates {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})...)
	}
	return text
}

// Keys come from the seed, so that a run can be repeated. Go's key generators ignore the source that they are given.

func randomBytes(r *rand.Rand, count int) []byte {
	bytes := make([]byte, count)
	for i := range bytes {
		bytes[i] = byte(r.Uint32())
	}
	return bytes
}

func ecdsaKey(r *rand.Rand, curve elliptic.Curve) crypto.Signer {
	scalar := randomBytes(r, (curve.Params().BitSize+7)/8)
	scalar[0] = 0
	return must(ecdsa.ParseRawPrivateKey(curve, scalar))
}

func rsaKey(r *rand.Rand, bits, exponent int) crypto.Signer {
	one, e := big.NewInt(1), big.NewInt(int64(exponent))
	prime := func() *big.Int {
		for {
			bytes := randomBytes(r, bits/16)
			bytes[0] |= 0xc0
			bytes[len(bytes)-1] |= 1
			if p := new(big.Int).SetBytes(bytes); new(big.Int).Mod(p, e).Cmp(one) != 0 && p.ProbablyPrime(0) {
				return p
			}
		}
	}
	p, q := prime(), prime()
	totient := new(big.Int).Mul(new(big.Int).Sub(p, one), new(big.Int).Sub(q, one))
	key := &rsa.PrivateKey{
		PublicKey: rsa.PublicKey{N: new(big.Int).Mul(p, q), E: exponent},
		D:         new(big.Int).ModInverse(e, totient),
		Primes:    []*big.Int{p, q},
	}
	key.Precompute()
	return key
}

type extension struct {
	id       string
	critical bool
	value    []byte
}

type certificate struct {
	version             int8
	serial              []byte
	subject             []byte
	notBefore, notAfter []byte
	key                 crypto.Signer
	uniqueIDs           []byte
	extensions          []extension

	issuer *certificate
	hash   crypto.Hash
	// For RSA-PSS; 0 selects PKCS #1 v1.5.
	saltBytes      int8
	omitsRSANull   bool
	beforeSigning  func([]byte) []byte
	afterSigning   func([]byte) []byte
	publicKeyBytes []byte // replaces the encoding of key
}

// set adds an extension or replaces the one with this OID. A nil value removes it.
func (c *certificate) set(id string, critical bool, value []byte) {
	c.extensions = slices.DeleteFunc(slices.Clone(c.extensions), func(e extension) bool { return e.id == id })
	if value != nil {
		c.extensions = append(c.extensions, extension{id, critical, value})
	}
}

var hashOIDs = map[crypto.Hash]struct{ plain, rsa, ecdsa string }{
	crypto.SHA1:   {"1.3.14.3.2.26", "1.2.840.113549.1.1.5", "1.2.840.10045.4.1"},
	crypto.SHA224: {"2.16.840.1.101.3.4.2.4", "1.2.840.113549.1.1.14", "1.2.840.10045.4.3.1"},
	crypto.SHA256: {"2.16.840.1.101.3.4.2.1", "1.2.840.113549.1.1.11", "1.2.840.10045.4.3.2"},
	crypto.SHA384: {"2.16.840.1.101.3.4.2.2", "1.2.840.113549.1.1.12", "1.2.840.10045.4.3.3"},
	crypto.SHA512: {"2.16.840.1.101.3.4.2.3", "1.2.840.113549.1.1.13", "1.2.840.10045.4.3.4"},
}

func (c *certificate) signatureAlgorithm() ([]byte, crypto.SignerOpts) {
	oids, parameters := hashOIDs[c.hash], null
	if c.omitsRSANull {
		parameters = nil
	}
	switch c.issuer.key.(type) {
	case ed25519.PrivateKey:
		return sequence(oid("1.3.101.112")), crypto.Hash(0)
	case *ecdsa.PrivateKey:
		return sequence(oid(oids.ecdsa)), c.hash
	}
	if c.saltBytes == 0 {
		return sequence(oid(oids.rsa), parameters), c.hash
	}
	hash := sequence(oid(oids.plain), parameters)
	pss := sequence(der(0xa0, hash), der(0xa1, sequence(oid("1.2.840.113549.1.1.8"), hash)), der(0xa2, integer(c.saltBytes)))
	return sequence(oid("1.2.840.113549.1.1.10"), pss), &rsa.PSSOptions{SaltLength: int(c.saltBytes), Hash: c.hash}
}

func (c *certificate) encode() []byte {
	var version, extensions []byte
	if c.version != 1 {
		version = der(0xa0, integer(c.version-1))
	}
	for _, e := range c.extensions {
		var critical []byte
		if e.critical {
			critical = boolYes
		}
		extensions = append(extensions, sequence(oid(e.id), critical, der(4, e.value))...)
	}
	if extensions != nil {
		extensions = der(0xa3, sequence(extensions))
	}
	publicKey := c.publicKeyBytes
	if publicKey == nil {
		publicKey = must(x509.MarshalPKIXPublicKey(c.key.Public()))
	}
	algorithm, options := c.signatureAlgorithm()
	signed := sequence(version, der(2, c.serial), algorithm, c.issuer.subject, sequence(c.notBefore, c.notAfter),
		c.subject, publicKey, c.uniqueIDs, extensions)
	if c.beforeSigning != nil {
		signed = c.beforeSigning(signed)
	}
	var signature []byte
	if _, isPSS := options.(*rsa.PSSOptions); isPSS {
		// A key that is too small for the digest and the salt leaves the signature empty.
		signature, _ = crypto.SignMessage(c.issuer.key, cryptorand.Reader, signed, options)
	} else {
		signature = must(crypto.SignMessage(c.issuer.key, nil, signed, options))
	}
	encoded := sequence(signed, algorithm, der(3, []byte{0}, signature))
	if c.afterSigning != nil {
		return c.afterSigning(encoded)
	}
	return encoded
}
