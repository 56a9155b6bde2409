package main

// Keys, and their DER encodings.

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/x509"
	"encoding/asn1"
	"fmt"
	"math/big"
	"math/rand"
	"slices"
)

type key struct {
	name   string
	weight int
	crypto.Signer
	// What Graven's message must contain, if this key is beyond its documented limits.
	limit string
}

// Go's own key generation cannot be seeded.
func generateKeys(seed int64) []key {
	random := rand.New(rand.NewSource(seed))
	keys := []key{
		{"RSA 1024", 1, rsaKey(random, 65537, 1024, 512, 512), "1024 bits"},
		{"RSA 2047", 2, rsaKey(random, 65537, 2047, 1024, 1024), "2047 bits"},
		{"RSA 2048", 6, rsaKey(random, 65537, 2048, 1024, 1024), ""},
		{"RSA 2048, exponent 3", 2, rsaKey(random, 3, 2048, 1024, 1024), ""},
		{"RSA 2048, unequal primes", 2, rsaKey(random, 65537, 2048, 1088, 960), ""},
		{"RSA 2560", 2, rsaKey(random, 65537, 2560, 1280, 1280), ""},
		{"RSA 3072", 2, rsaKey(random, 65537, 3072, 1536, 1536), ""},
		{"RSA 3072, three primes", 2, rsaKey(random, 65537, 3072, 1024, 1024, 1024), ""},
		{"RSA 5000, five primes", 1, rsaKey(random, 65537, 5000, 1000, 1000, 1000, 1000, 1001), ""},
		{"Ed25519", 8, ed25519.NewKeyFromSeed(randomBytes(random, ed25519.SeedSize)), ""},
		{"P-224", 1, ecdsaKey(random, elliptic.P224(), 0xff), "secp224r1"},
	}
	for _, curve := range []elliptic.Curve{elliptic.P256(), elliptic.P384(), elliptic.P521()} {
		name := curve.Params().Name
		keys = append(keys, key{name, 5, ecdsaKey(random, curve, 0x81), ""})
		keys = append(keys, key{name + ", leading zero", 3, ecdsaKey(random, curve, 0), ""})
	}
	return keys
}

func randomBytes(random *rand.Rand, length int) []byte {
	bytes := make([]byte, length)
	random.Read(bytes)
	return bytes
}

func ecdsaKey(random *rand.Rand, curve elliptic.Curve, firstByte byte) *ecdsa.PrivateKey {
	bits := curve.Params().BitSize
	scalar := randomBytes(random, (bits+7)/8)
	scalar[0], scalar[1] = firstByte&(0xff>>(-bits&7)), scalar[1]&0x7f
	return must(ecdsa.ParseRawPrivateKey(curve, scalar))
}

// rsaKey finds primes of the given lengths whose product has `bits` bits.
func rsaKey(random *rand.Rand, exponent, bits int, lengths ...int) *rsa.PrivateKey {
	one, e := big.NewInt(1), big.NewInt(int64(exponent))
	key := &rsa.PrivateKey{PublicKey: rsa.PublicKey{N: big.NewInt(1), E: exponent}}
	totient := big.NewInt(1)
	for at, length := range lengths {
		prime, product, below := new(big.Int), new(big.Int), new(big.Int)
		for isFound := false; !isFound; {
			prime.Rand(random, new(big.Int).Lsh(one, uint(length))).SetBit(prime, length-1, 1).SetBit(prime, 0, 1)
			// Leading ones keep the product near a power of two, so that the last prime can give it the right length.
			for bit := 2; bit <= 4 && at < len(lengths)-1 && bits%2 == 0; bit++ {
				prime.SetBit(prime, length-bit, 1)
			}
			product.Mul(key.N, prime)
			fits := at < len(lengths)-1 || product.BitLen() == bits
			isFound = fits && below.Mod(prime, e).Cmp(one) != 0 && hasNoSmallFactor(prime) && prime.ProbablyPrime(0)
			if !fits && bits%2 == 1 && key.N.Bit(lengths[0]-2) == 1 {
				// The first prime is too large for a short product.
				return rsaKey(random, exponent, bits, lengths...)
			}
		}
		key.N, key.Primes = product, append(key.Primes, prime)
		totient.Mul(totient, below.Sub(prime, one))
	}
	key.D = new(big.Int).ModInverse(e, totient)
	key.Precompute()
	check(key.Validate())
	return key
}

var factorial = new(big.Int).MulRange(1, 1000)

func hasNoSmallFactor(number *big.Int) bool {
	return new(big.Int).GCD(nil, nil, number, factorial).BitLen() == 1
}

func (t *trial) key() key {
	var forms []form[key]
	for _, each := range t.keys {
		forms = append(forms, form[key]{each.name, each.weight, each})
	}
	return choose(t, forms)
}

func element(tag byte, parts ...[]byte) []byte {
	raw := asn1.RawValue{Class: int(tag >> 6), IsCompound: tag&0x20 != 0, Tag: int(tag & 0x1f), Bytes: slices.Concat(parts...)}
	return must(asn1.Marshal(raw))
}

func sequence(parts ...[]byte) []byte { return element(0x30, parts...) }
func octets(bytes []byte) []byte      { return element(0x04, bytes) }
func bitString(bytes []byte) []byte   { return element(0x03, []byte{0}, bytes) }
func integer(value int) []byte        { return must(asn1.Marshal(value)) }
func oid(arcs ...int) []byte          { return must(asn1.Marshal(asn1.ObjectIdentifier(arcs))) }

// split returns the encoded elements of a SEQUENCE.
func split(der []byte) [][]byte {
	var values []asn1.RawValue
	must(asn1.Unmarshal(der, &values))
	var parts [][]byte
	for _, value := range values {
		parts = append(parts, value.FullBytes)
	}
	return parts
}

// The attributes that Windows adds to an exported key.
var keyUsage = element(0xa0, sequence(oid(2, 5, 29, 15), element(0x31, bitString([]byte{0x10}))))

const withoutCRT = "PKCS #1 without CRT values"

// privateLimit is like key.limit, for the file that privateBlock has written in this trial.
func (t *trial) privateLimit(key key) string {
	private, isRSA := key.Signer.(*rsa.PrivateKey)
	switch {
	case key.limit != "" || !isRSA:
		return key.limit
	case slices.Contains(t.forms, withoutCRT):
		return "lacks its CRT values"
	case len(private.Primes) > 2:
		return "more than two primes"
	}
	return ""
}

// privateBlock encodes a private key in one of its forms.
func (t *trial) privateBlock(key key) block {
	algorithm := split(must(x509.MarshalPKIXPublicKey(key.Public())))[0]
	pkcs8 := func(algorithm, inner []byte, more ...[]byte) block {
		return block{label: "PRIVATE KEY", der: sequence(integer(0), algorithm, octets(inner), slices.Concat(more...))}
	}
	var forms []form[block]
	var inner []byte
	switch private := key.Signer.(type) {
	case *rsa.PrivateKey:
		inner = x509.MarshalPKCS1PrivateKey(private)
		parts := split(inner)
		pkcs1 := func(parts ...[]byte) block { return block{label: "RSA PRIVATE KEY", der: sequence(parts...)} }
		wrong := func(at int) block { return pkcs1(slices.Replace(slices.Clone(parts), at, at+1, integer(65539))...) }
		forms = []form[block]{
			{"PKCS #1", 12, pkcs1(parts...)},
			{withoutCRT, 3, pkcs1(parts[:6]...)},
			{"PKCS #8 without NULL", 3, pkcs8(sequence(split(algorithm)[0]), inner)},
			{"PKCS #8 for PSS only", 1, pkcs8(sequence(oid(1, 2, 840, 113549, 1, 1, 10)), inner)},
			{"a wrong number", 2, wrong(3 + t.Intn(6))},
		}
	case *ecdsa.PrivateKey:
		scalar, curve := must(private.Bytes()), element(0xa0, split(algorithm)[1])
		point := element(0xa1, bitString(must(private.PublicKey.Bytes())))
		compressed := element(0xa1, bitString(compress(&private.PublicKey)))
		sec1 := func(scalar []byte, more ...[]byte) []byte {
			return sequence(integer(1), octets(scalar), slices.Concat(more...))
		}
		bare := func(der []byte) block { return block{label: "EC PRIVATE KEY", der: der} }
		inner = sec1(scalar, point)
		forms = []form[block]{
			{"SEC 1", 6, bare(sec1(scalar, curve, point))},
			{"SEC 1 without the public key", 3, bare(sec1(scalar, curve))},
			{"SEC 1 with a compressed public key", 3, bare(sec1(scalar, curve, compressed))},
			{"SEC 1 without leading zeros", 3, bare(sec1(new(big.Int).SetBytes(scalar).Bytes(), curve, point))},
			{"PKCS #8 without the public key", 4, pkcs8(algorithm, sec1(scalar))},
			{"PKCS #8 with a sign byte", 3, pkcs8(algorithm, sec1(append([]byte{0}, scalar...)))},
			{"PKCS #8 with the curve twice", 3, pkcs8(algorithm, sec1(scalar, curve, point))},
			{"PKCS #8 with the curve inside", 2, pkcs8(sequence(split(algorithm)[0]), sec1(scalar, curve))},
			{"SEC 1 without a curve", 1, bare(inner)},
			{"SEC 1 with explicit parameters", 1, bare(sec1(scalar, element(0xa0, sequence(integer(1))), point))},
			{"SEC 1 on secp256k1", 1, bare(sec1(scalar, element(0xa0, oid(1, 3, 132, 0, 10))))},
			{"a scalar of zero", 1, bare(sec1(make([]byte, len(scalar)), curve))},
		}
	case ed25519.PrivateKey:
		inner = octets(private.Seed())
		public := append([]byte{0}, private[ed25519.SeedSize:]...)
		version2 := func(public []byte) block {
			return block{label: "PRIVATE KEY", der: sequence(integer(1), algorithm, octets(inner), public)}
		}
		forms = []form[block]{
			{"PKCS #8 version 2", 5, version2(element(0x81, public))},
			{"PKCS #8 version 2, explicitly tagged", 3, version2(element(0xa1, element(0x03, public)))},
			{"a seed without its wrapper", 1, pkcs8(algorithm, private.Seed())},
			{"X25519", 1, pkcs8(sequence(oid(1, 3, 101, 110)), inner)},
		}
	default:
		panic(fmt.Sprintf("%T", private))
	}
	plain, noise := pkcs8(algorithm, inner), randomBytes(t.Rand, 128)
	return choose(t, append(forms, []form[block]{
		{"PKCS #8", 10, plain},
		{"PKCS #8 with attributes", 4, pkcs8(algorithm, inner, keyUsage)},
		{"PKCS #8 and padding", 2, block{label: plain.label, der: append(slices.Clone(plain.der), 0, 0)}},
		{"truncated DER", 1, block{label: plain.label, der: plain.der[:t.Intn(len(plain.der))]}},
		{"encrypted PKCS #8", 1, block{label: "ENCRYPTED PRIVATE KEY", der: sequence(algorithm, octets(noise))}},
		{"encrypted PEM", 1, block{"RSA PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n", noise}},
	}...))
}

func compress(public *ecdsa.PublicKey) []byte {
	point := must(public.Bytes())
	return append([]byte{2 + point[len(point)-1]&1}, point[1:1+len(point)/2]...)
}

func (t *trial) relabel(original block) block {
	original.label = choose(t, []form[string]{
		{"its own label", 12, original.label},
		{"labeled PRIVATE KEY", 2, "PRIVATE KEY"},
		{"labeled RSA PRIVATE KEY", 2, "RSA PRIVATE KEY"},
		{"labeled EC PRIVATE KEY", 2, "EC PRIVATE KEY"},
		{"labeled ED25519 PRIVATE KEY", 1, "ED25519 PRIVATE KEY"},
	})
	return original
}
