package main

// Every chain starts out valid. One or two themes then change it, at any link.

import (
	"crypto"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
)

const (
	subjectKeyID      = "2.5.29.14"
	keyUsage          = "2.5.29.15"
	alternativeNames  = "2.5.29.17"
	basicConstraints  = "2.5.29.19"
	nameConstraints   = "2.5.29.30"
	crlPoints         = "2.5.29.31"
	policies          = "2.5.29.32"
	policyMappings    = "2.5.29.33"
	authorityKeyID    = "2.5.29.35"
	policyConstraints = "2.5.29.36"
	extendedKeyUsage  = "2.5.29.37"
	inhibitAnyPolicy  = "2.5.29.54"
	authorityInfo     = "1.3.6.1.5.5.7.1.1"

	serverAuth = "1.3.6.1.5.5.7.3.1"
	clientAuth = "1.3.6.1.5.5.7.3.2"
	anyPolicy  = "2.5.29.32.0"

	utf8String, utcTime, generalizedTime = 0x0c, 0x17, 0x18
	emailName, dnsName, uriName, ipName  = 0x81, 0x82, 0x86, 0x87
)

// A sample is presented once by a client and once by a server.
type sample struct {
	themes    []string
	presented tls.Certificate
	anchors   [][]byte
	host      string // that the client dials
	version   uint16
}

type generator struct {
	*rand.Rand
	index   int
	rsaKeys []crypto.Signer
	// From the leaf to the root.
	links []*certificate
	// Presented after the links, and trusted besides the root.
	extras, extraAnchors []*certificate
	// The links from this one on are not presented, and it is the anchor.
	anchor int
	sample sample
}

var themes = []struct {
	name  string
	apply func(*generator)
}{
	{"basic constraints", (*generator).basicConstraints},
	{"usages", (*generator).usages},
	{"dates", (*generator).dates},
	{"versions", (*generator).versions},
	{"algorithms", (*generator).algorithms},
	{"host names", (*generator).hostNames},
	{"name constraints", (*generator).nameConstraints},
	{"name syntax", (*generator).nameSyntax},
	{"policies", (*generator).policies},
	{"extensions", (*generator).otherExtensions},
	{"subjects", (*generator).subjects},
	{"paths", (*generator).paths},
	{"corruption", (*generator).corruption},
	{"handshake", (*generator).handshake},
}

func pick[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }
func (g *generator) oneIn(n int) bool          { return g.IntN(n) == 0 }
func (g *generator) anyLink() *certificate     { return pick(g, g.links...) }

// some concatenates between low and high results of one.
func (g *generator) some(low, high int, one func() []byte) (all []byte) {
	for range low + g.IntN(high-low+1) {
		all = append(all, one()...)
	}
	return all
}

// subset concatenates a random subset of the choices.
func (g *generator) subset(choices ...[]byte) []byte {
	return slices.Concat(slices.DeleteFunc(choices, func([]byte) bool { return g.oneIn(2) })...)
}

func newGenerator(seed uint64, index int, rsaKeys []crypto.Signer) *generator {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, uint64(index))), index: index, rsaKeys: rsaKeys}
	g.sample = sample{host: "m1.db.test", version: pick[uint16](g, tls.VersionTLS12, tls.VersionTLS13)}
	g.anchor = pick(g, 0, 1, 1, 1, 2, 2, 2, 2, 3, 3, 4)
	g.links = make([]*certificate, g.anchor+1)
	var issuer *certificate
	for depth := g.anchor; depth >= 0; depth-- {
		issuer = g.newCA(fmt.Sprint("link ", depth), issuer)
		g.links[depth] = issuer
	}
	g.links[0].extensions = []extension{{alternativeNames, false, sequence(text(dnsName, g.sample.host))}}
	return g
}

// newCA creates a CA, which is self-signed if issuer is nil. No other sample has its name.
func (g *generator) newCA(commonName string, issuer *certificate) *certificate {
	c := &certificate{
		version:    3,
		serial:     append([]byte{1}, randomBytes(g.Rand, 7)...),
		subject:    name(utf8String, fmt.Sprintf("%s of %d", commonName, g.index)),
		notBefore:  text(utcTime, "200101000000Z"),
		notAfter:   text(generalizedTime, "21000101000000Z"),
		key:        ecdsaKey(g.Rand, elliptic.P256()),
		extensions: []extension{{basicConstraints, true, sequence(boolYes)}},
		issuer:     issuer,
		hash:       crypto.SHA256,
	}
	if issuer == nil {
		c.issuer = c
	}
	return c
}

func generate(seed uint64, index int, rsaKeys []crypto.Signer) sample {
	g := newGenerator(seed, index, rsaKeys)
	chosen := []int{index % len(themes)}
	if g.oneIn(3) {
		chosen = append(chosen, g.IntN(len(themes)))
	}
	for _, theme := range chosen {
		g.sample.themes = append(g.sample.themes, themes[theme].name)
		themes[theme].apply(g)
	}
	return g.finish()
}

func (g *generator) finish() sample {
	s, encodings := g.sample, map[*certificate][]byte{}
	encode := func(certificates []*certificate) (all [][]byte) {
		for _, c := range certificates {
			if encodings[c] == nil {
				encodings[c] = c.encode()
			}
			all = append(all, encodings[c])
		}
		return all
	}
	sent := encode(slices.Concat(g.links[:max(g.anchor, 1)], g.extras))
	g.Shuffle(len(sent)-1, func(i, j int) { sent[i+1], sent[j+1] = sent[j+1], sent[i+1] })
	s.presented.Certificate = sent
	if s.presented.PrivateKey == nil {
		s.presented.PrivateKey = g.links[0].key
	}
	s.anchors = encode(append(g.extraAnchors, g.links[g.anchor], g.newCA("unrelated", nil)))
	g.Shuffle(len(s.anchors), func(i, j int) { s.anchors[i], s.anchors[j] = s.anchors[j], s.anchors[i] })
	return s
}

func (g *generator) basicConstraints() {
	limited := sequence(boolYes, integer(int8(g.IntN(3))))
	g.anyLink().set(basicConstraints, g.oneIn(2), pick(g, nil, sequence(), sequence(boolYes), limited, limited, limited,
		sequence(der(1, []byte{0})), sequence(integer(0)), sequence(boolYes, integer(-1)), sequence(der(1, []byte{1}))))
}

func (g *generator) usages() {
	for range 1 + g.IntN(2) {
		if g.oneIn(3) {
			bits := pick(g, []byte{1, 0x06}, []byte{2, 0x04}, []byte{7, 0x80}, []byte{0}, []byte{7, 0, 0x80},
				[]byte{6, 0, 0x40}, []byte{0, 0xff}, []byte{2, 0x05})
			g.anyLink().set(keyUsage, g.oneIn(2), der(3, bits))
			continue
		}
		usages := g.subset(oid(serverAuth), oid(clientAuth), pick(g, oid("2.5.29.37.0"), nil, nil),
			pick(g, oid("1.3.6.1.5.5.7.3.3"), oid("1.2.3.4"), oid("2.16.840.1.113730.4.1")))
		g.anyLink().set(extendedKeyUsage, g.oneIn(2), sequence(usages))
	}
}

func (g *generator) dates() {
	past := pick(g, "210101000000Z", "500101000000Z", "691231235959Z", "2101010000Z", "210101000000+0130",
		"200229000000Z", "20210101000000Z", "00010101000000Z", "20210101000000-0800")
	future := pick(g, "491231235959Z", "4912312359Z", "491231235959-2400", "20500101000000Z", "99991231235959Z")
	malformed := pick(g, "210229000000Z", "161231235960Z", "210101240000Z", "210101000000+0000", "210101000000",
		"210101000000+2500", "210101000000+0060", "20210101000000.5Z", "211301000000Z", "210100000000Z")
	encode := func(date string) []byte {
		if strings.IndexAny(date+"Z", "Z+-.") == len("YYYYMMDDHHMMSS") {
			return text(generalizedTime, date)
		}
		return text(utcTime, date)
	}
	if c := g.anyLink(); g.oneIn(2) {
		c.notBefore = encode(pick(g, past, past, future, malformed))
	} else {
		c.notAfter = encode(pick(g, future, past))
	}
}

func (g *generator) versions() {
	c := g.anyLink()
	c.version = pick[int8](g, 1, 1, 1, 1, 2, 2, 3, 4, 0)
	if g.oneIn(2) {
		c.extensions = nil
	}
	if g.oneIn(3) {
		c.uniqueIDs = g.subset(der(0x81, []byte{0, 1}), der(0x82, []byte{0, 2}))
	}
	if g.oneIn(3) {
		c.serial = pick(g, []byte{0}, []byte{0x80}, []byte{0, 0x80}, []byte{0, 1}, []byte{}, slices.Repeat([]byte{7}, 40))
	}
}

func (g *generator) algorithms() {
	for _, c := range g.links {
		switch g.IntN(16) {
		case 0, 1, 2, 3, 4:
			c.key = pick(g, g.rsaKeys...)
		case 5, 6:
			c.key = ed25519.NewKeyFromSeed(randomBytes(g.Rand, ed25519.SeedSize))
		case 7, 8, 9, 10, 11:
			c.key = ecdsaKey(g.Rand, pick(g, elliptic.P384(), elliptic.P384(), elliptic.P384(), elliptic.P521(),
				elliptic.P521(), elliptic.P224()))
		}
		c.hash = pick(g, crypto.SHA256, crypto.SHA384, crypto.SHA512)
		if g.oneIn(12) {
			c.hash = pick(g, crypto.SHA1, crypto.SHA224)
		}
		c.saltBytes = pick(g, 0, 0, 0, int8(c.hash.Size()), int8(c.hash.Size()), int8(c.hash.Size()), 20)
		c.omitsRSANull = g.oneIn(3)
	}
}

func address(literal string) []byte { return netip.MustParseAddr(literal).AsSlice() }

func (g *generator) hostNames() {
	host := pick(g, "m1.db.test", "M1.DB.test", "m1.db.test.", "m1.db.test..", "m1.db", "db", "a.m1.db.test", "m_1.db",
		"-m.db", "m-.db", "etcd.1", "m+1.db", "*.db", "10.0.0.1", "10.0.0.1.", "010.0.0.1", "[10.0.0.1]", "0.0.0.0")
	g.sample.host = host
	_, parent, _ := strings.Cut(strings.TrimRight(host, "."), ".")
	names := g.some(0, 3, func() []byte {
		if g.oneIn(4) {
			return der(ipName, address(pick(g, "10.0.0.1", "::ffff:10.0.0.1", "10.0.0.2", "0.0.0.0", "::1")))
		}
		return text(dnsName, pick(g, host, strings.ToUpper(host), strings.TrimRight(host, "."), host+".", "*."+parent,
			"*."+parent, "*."+host, "*", "*.*."+parent, "m*."+parent, "."+parent, "", "other.test"))
	})
	g.links[0].set(alternativeNames, g.oneIn(4), sequence(names))
	if g.oneIn(8) {
		g.links[0].set(alternativeNames, false, nil)
		g.links[0].subject = name(utf8String, host)
	}
}

func (g *generator) constraint(kind byte) []byte {
	if kind != ipName {
		domain := pick(g, "db.test", "db.test", ".db.test", "test", ".test", "DB.Test", "m1.db.test", "m2.db.test",
			"b.test", "a-db.test", "other", "")
		if kind == emailName && g.oneIn(3) {
			domain = pick(g, "app@", "App@", `"app"@`) + pick(g, "db.test", "DB.test", "other")
		}
		return sequence(text(kind, domain))
	}
	network := netip.MustParsePrefix(pick(g, "10.0.0.0/8", "10.0.0.0/24", "10.9.9.9/8", "10.0.1.0/24", "0.0.0.0/0",
		"10.0.0.1/32", "192.168.0.0/16", "::/0", "2001:db8::/32", "::ffff:10.0.0.0/104", "::ffff:10.0.0.0/64"))
	mask := make([]byte, network.Addr().BitLen()/8)
	for bit := range network.Bits() {
		mask[bit/8] |= 0x80 >> (bit % 8)
	}
	return sequence(der(ipName, network.Addr().AsSlice(), mask))
}

func (g *generator) alternativeName(kind byte) []byte {
	domain := pick(g, "db.test", "m1.db.test", "M2.db.TEST", "*.db.test", "*.test", "adb.test", "x.a-db.test", "other")
	switch kind {
	case ipName:
		return der(kind, address(pick(g, "10.0.0.1", "10.0.1.1", "10.200.0.1", "11.0.0.1", "::ffff:10.0.0.1", "2001:db8::1")))
	case emailName:
		return text(kind, pick(g, "app@", "App@", `"app"@`, `a\pp@`)+domain)
	case uriName:
		return text(kind, "spiffe://"+pick(g, "", "user@")+domain+pick(g, "", ":443")+"/app")
	}
	return text(kind, domain)
}

func (g *generator) nameConstraints() {
	kinds := []byte{dnsName, ipName, emailName, uriName}
	favorite := pick(g, kinds...)
	kind := func() byte { return pick(g, favorite, favorite, favorite, pick(g, kinds...)) }
	subtrees := func() []byte { return g.some(1, 4, func() []byte { return g.constraint(kind()) }) }
	for range 1 + g.IntN(2) {
		permitted, excluded := der(0xa0, subtrees()), der(0xa1, subtrees())
		g.anyLink().set(nameConstraints, g.oneIn(2), pick(g, sequence(permitted), sequence(excluded), sequence(permitted, excluded)))
	}
	names := g.some(1, 2, func() []byte { return g.alternativeName(kind()) })
	pick(g, g.links[0], g.anyLink()).set(alternativeNames, false, sequence(text(dnsName, g.sample.host), names))
}

// nameSyntax builds names and constraints from fragments, most of them odd.
func (g *generator) nameSyntax() {
	host := pick(g, "db.test", "db.test", "db.test", "db.test.", ".db.test", "db..test", ".", "", "d b", "d\xe9", "10.0.0.1",
		"[::1]", "[::1%25a]", "[10.0.0.1]", "[::1", "a]", "a[b", "a%25b", "a%41", "a%ff", "a%4", "a|b", "a<b", "::1")
	uri := pick(g, "https://", "https://", "x+y://", "x+y://", "urn:", "x:/", "//", "///", "://", "1x://", "") +
		pick(g, "", "", "", "u:p@", "u@v@", "u%2@", "u^@") + host + pick(g, "", "", "", ":", ":80", ":x", ":1:2", ":1,b:2") +
		pick(g, "", "", "/a b", "/%2f", "/%zz", "?%zz", "#%zz", "#\x01", "/\x7f", "?a/b@c", "/a:b")
	email := pick(g, "a@", "a@", "a.b@", "a..b@", ".a@", "@", "", `"a b"@`, `""@`, `"a@`, "\"\t\"@", "\"\\\t\"@", `a\ b@`, `a\.@`,
		"a b@", "a@b@", `"a"b@`) + host
	odd := pick(g, text(uriName, uri), text(uriName, uri), text(emailName, email), text(dnsName, host),
		pick(g, der(ipName, make([]byte, pick(g, 0, 5, 8, 9, 32))), der(ipName, address("10.0.0.0"), address("255.0.255.0")),
			der(0xa4, name(utf8String, "directory")), der(0xa0, oid("1.2.3"), der(0xa0, null)), text(0xa2, host)))
	constraint := sequence(text(pick[byte](g, dnsName, emailName, uriName), "excluded.test"))
	if g.oneIn(4) {
		constraint = sequence(pick(g, odd, text(pick[byte](g, emailName, uriName), host)))
	} else {
		g.anyLink().set(alternativeNames, g.oneIn(3), sequence(pick(g, text(dnsName, g.sample.host), nil), odd))
	}
	if !g.oneIn(3) {
		g.links[g.anchor].set(nameConstraints, g.oneIn(2), sequence(der(pick[byte](g, 0xa0, 0xa1, 0xa1), constraint)))
	}
}

func (g *generator) policies() {
	one, two, long := oid("1.2.3.1"), oid("1.2.3.2"), oid("2.25.329800735698586629295641978511506172918")
	policy := func() []byte { return pick(g, one, one, one, two, two, two, long, oid(anyPolicy)) }
	count := func(tag byte) []byte { return der(tag, []byte{byte(pick(g, 0, 0, 0, 1, 1, 2, 3, -1))}) }
	for _, c := range g.links {
		if !g.oneIn(10) {
			c.set(policies, g.oneIn(2), sequence(g.subset(sequence(one), sequence(two), sequence(oid(anyPolicy))),
				pick(g, nil, sequence(long))))
		}
		if g.oneIn(3) {
			c.set(policyMappings, g.oneIn(2), sequence(g.some(1, 2, func() []byte { return sequence(policy(), policy()) })))
		}
		if !g.oneIn(3) {
			c.set(policyConstraints, g.oneIn(2), sequence(g.subset(count(0x80), count(0x81))))
		}
		if g.oneIn(4) {
			c.set(inhibitAnyPolicy, g.oneIn(2), count(2))
		}
	}
	// A self-issued CA does not count toward the limits.
	if depth := g.IntN(len(g.links)); depth > 0 && g.oneIn(3) {
		g.links[depth].subject = g.links[depth].issuer.subject
	}
}

var commonExtensions = []extension{
	{subjectKeyID, false, text(4, "id")},
	{authorityKeyID, false, sequence(text(0x80, "id"))},
	{crlPoints, false, sequence(sequence(der(0xa0, der(0xa0, text(uriName, "x:crl")))))},
	{authorityInfo, false, sequence(sequence(oid("1.3.6.1.5.5.7.48.1"), text(uriName, "x:ocsp")))},
	{extendedKeyUsage, false, sequence(oid(serverAuth), oid(clientAuth))},
	{keyUsage, true, der(3, []byte{1, 0x86})},
	{policies, false, sequence(sequence(oid("1.2.3.1")))},
	{policyConstraints, false, sequence(der(0x80, []byte{9}), der(0x81, []byte{9}))},
	{nameConstraints, true, sequence(der(0xa0, sequence(text(dnsName, "test"))), der(0xa1, sequence(text(emailName, "a@b"))))},
	{"1.2.3.4", false, null},
}

func (g *generator) otherExtensions() {
	e := pick(g, commonExtensions...)
	e.critical = g.oneIn(2)
	switch g.IntN(8) {
	case 0:
		e.value = pick(g, null, sequence(), sequence(null), []byte{}, append(slices.Clone(e.value), 0))
	case 1:
		e.id = pick(g, "2.5.29.18", "1.2.2147483647", "1.2.2147483648", "1.2"+strings.Repeat(".300", 30))
	case 2:
		e = extension{policies, false, sequence(sequence(oid("1.2.3.1")), sequence(oid("1.2.3.1")))}
	}
	c := g.anyLink()
	c.extensions = slices.Concat(c.extensions, slices.Repeat([]extension{e}, pick(g, 1, 1, 1, 1, 1, 2)))
}

func (g *generator) subjects() {
	tag := pick[byte](g, utf8String, 0x12, 0x13, 0x14, 0x16, 0x1e, 0x1e, 0x1c, 0x1a, 4)
	value := pick(g, "12", "ab", "a_", "a*", "a&", "\xc3\xa9", "\xe9a", "\x00a\x00\x00", "\xd8\x00", "\xff\xfe", "abc", "")
	c := g.anyLink()
	unique := der(0x31, sequence(oid("2.5.4.5"), text(0x13, fmt.Sprint(g.Uint64()))))
	c.subject = sequence(unique, der(0x31, sequence(oid(pick(g, "2.5.4.3", "2.5.4.10")), text(tag, value))))
	if g.oneIn(8) {
		g.links[0].subject = sequence()
	}
}

// copyOf returns a certificate with the same subject and key as c, signed by issuer.
func copyOf(c, issuer *certificate) *certificate {
	other := *c
	other.serial, other.issuer = append([]byte{2}, c.serial...), issuer
	return &other
}

func (g *generator) paths() {
	depth := g.IntN(len(g.links))
	c := g.links[depth]
	expire := func(c *certificate) { c.notAfter = text(utcTime, "210101000000Z") }
	switch g.IntN(9) {
	case 0: // A lower link is the anchor.
		g.anchor = depth
	case 1: // The anchor is presented too, or a link twice.
		g.extras = append(g.extras, c)
	case 2: // The issuer is unknown, or has only the right name.
		impostor := g.newCA("impostor", nil)
		impostor.subject = pick(g, impostor.subject, c.issuer.subject)
		c.issuer = impostor
	case 3: // A link has expired and was renewed.
		renewed := copyOf(c, c.issuer)
		expire(c)
		if g.oneIn(2) {
			g.extras = append(g.extras, renewed)
		} else {
			g.extraAnchors = append(g.extraAnchors, renewed)
		}
	case 4: // Another root has signed a link too, and each path may have a fault.
		root := g.newCA("other root", nil)
		g.extras, g.extraAnchors = append(g.extras, copyOf(c, root)), append(g.extraAnchors, root)
		expire(g.anyLink())
		root.set(extendedKeyUsage, false, sequence(g.subset(oid(serverAuth), oid(clientAuth))))
	case 5: // Two CAs have signed each other.
		other := g.newCA("partner", c)
		g.extras = append(g.extras, other, copyOf(c, other))
	case 6: // So many CAs have one name that the search may reach its limit.
		namesakes := make([]*certificate, 94+g.IntN(12))
		for i := range namesakes {
			namesakes[i] = g.newCA("", nil)
			namesakes[i].subject = c.subject
			namesakes[i].set(subjectKeyID, false, pick(g, nil, nil, text(4, "other")))
		}
		g.extraAnchors = append(g.extraAnchors, namesakes...)
		c.set(subjectKeyID, false, pick(g, nil, text(4, "id")))
		g.links[max(depth-1, 0)].set(authorityKeyID, false, pick(g, nil, sequence(text(0x80, "id"))))
	case 7: // A certificate that no path needs has a fault.
		unused := g.newCA("unused", nil)
		modulus := der(2, []byte{1}, slices.Repeat([]byte{1}, pick(g, 100, 1023, 1024)))
		key := func(algorithm, key []byte) []byte { return sequence(sequence(algorithm), der(3, []byte{0}, key)) }
		ec := oid("1.2.840.10045.2.1")
		unused.publicKeyBytes = pick(g, key(oid("1.2.3"), nil), key(oid("1.3.101.110"), make([]byte, pick(g, 31, 32))),
			key(append(oid("1.2.840.113549.1.1.1"), null...), sequence(modulus, integer(3))),
			key(append(ec, oid(pick(g, "1.2.840.10045.3.1.7", "1.3.132.0.10"))...), append([]byte{4}, make([]byte, 64)...)),
			key(append(oid("1.2.840.10040.4.1"), sequence(integer(7), integer(3), integer(2))...), integer(pick[int8](g, 0, 1))))
		g.extras = append(g.extras, unused)
	case 8: // The leaf, which is no CA, is trusted and has signed another leaf.
		forged := copyOf(g.links[0], g.links[0])
		forged.subject = name(utf8String, "root")
		g.links, g.anchor = append([]*certificate{forged}, g.links...), 1
	}
}

func (g *generator) corruption() {
	c := g.anyLink()
	for _, e := range commonExtensions {
		c.set(e.id, e.critical, e.value)
	}
	position, change, kind := g.Float64(), byte(1)<<g.IntN(8), g.IntN(12)
	corrupt := func(bytes []byte) []byte {
		if kind == 0 {
			return append(bytes, 0)
		}
		bytes[int(position*float64(len(bytes)))] ^= change
		return bytes
	}
	if g.oneIn(5) {
		c.afterSigning = corrupt
	} else {
		c.beforeSigning = corrupt
	}
}

func (g *generator) handshake() {
	leaf := g.links[0]
	schemes := []tls.SignatureScheme{tls.ECDSAWithP256AndSHA256, tls.ECDSAWithP384AndSHA384, tls.ECDSAWithP521AndSHA512}
	newKey := func() crypto.Signer {
		return ecdsaKey(g.Rand, pick(g, elliptic.P256(), elliptic.P384(), elliptic.P521()))
	}
	if g.oneIn(2) {
		schemes = []tls.SignatureScheme{tls.PKCS1WithSHA256, tls.PKCS1WithSHA384, tls.PKCS1WithSHA512, tls.PSSWithSHA256,
			tls.PSSWithSHA384, tls.PSSWithSHA512}
		newKey = func() crypto.Signer { return pick(g, g.rsaKeys...) }
	}
	leaf.key = newKey()
	g.sample.presented.SupportedSignatureAlgorithms = []tls.SignatureScheme{pick(g, schemes...)}
	if g.oneIn(4) {
		g.sample.presented.PrivateKey = newKey()
	}
	if g.oneIn(4) {
		leaf.version, leaf.extensions = 1, nil
	}
}
