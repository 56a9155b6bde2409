// Chains compares Graven's verdicts on generated certificate chains with those of crypto/tls and crypto/x509.
//
// Every chain is presented in four real handshakes: by a client to Go and to a member, and by a server to Go and to
// gravenctl. The verdicts must be equal, except that Graven must reject the keys that
// docs/reference/COMPATIBILITY.md lists.
//
// usage: chains -graven PROGRAM -gravenctl PROGRAM [-count N] [-seed N] [-only INDEX]
package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"time"

	"graven/peers/member"
)

func withDeadline(connection net.Conn) net.Conn {
	_ = connection.SetDeadline(time.Now().Add(timeout))
	return connection
}

// succeeded does not let a timeout pass for a rejection.
func succeeded(err error) bool {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		panic(err)
	}
	return err == nil
}

func presentingClient(s sample) *tls.Config {
	return &tls.Config{
		MaxVersion:           s.version,
		InsecureSkipVerify:   true,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &s.presented, nil },
	}
}

func presentingServer(s sample) *tls.Config {
	return &tls.Config{MaxVersion: s.version, Certificates: []tls.Certificate{s.presented}, SessionTicketsDisabled: true}
}

type side int

const (
	client side = iota
	server
)

func (s side) String() string { return [...]string{"client", "server"}[s] }

// verifyWithGo returns the state of the verifying end after a handshake in which presenter has sent the sample.
func verifyWithGo(s sample, presenter side, own sample) (tls.ConnectionState, error) {
	pool := x509.NewCertPool()
	for _, anchor := range s.anchors {
		parsed, err := x509.ParseCertificate(anchor)
		if err != nil {
			return tls.ConnectionState{}, fmt.Errorf("anchor: %w", err)
		}
		pool.AddCert(parsed)
	}
	// net.Pipe has no buffer, so an alert could block while the other end writes.
	listener := must(net.Listen("unix", "go.socket"))
	defer listener.Close()
	near, far := withDeadline(must(net.Dial("unix", "go.socket"))), withDeadline(must(listener.Accept()))
	defer near.Close()
	verifying := tls.Client(near, &tls.Config{RootCAs: pool, ServerName: s.host})
	presenting := tls.Server(far, presentingServer(s))
	if presenter == client {
		config := presentingServer(own)
		config.MaxVersion, config.ClientCAs, config.ClientAuth = 0, pool, tls.RequireAndVerifyClientCert
		verifying, presenting = tls.Server(near, config), tls.Client(far, presentingClient(s))
	}
	go func() {
		_ = presenting.Handshake()
		far.Close()
	}()
	err := verifying.Handshake()
	succeeded(err)
	return verifying.ConnectionState(), err
}

func hasP224Key(c *x509.Certificate) bool {
	key, isECDSA := c.PublicKey.(*ecdsa.PublicKey)
	return isECDSA && key.Curve == elliptic.P224()
}

func hasListedKey(c *x509.Certificate) bool {
	key, isRSA := c.PublicKey.(*rsa.PublicKey)
	return isRSA && key.Size() < 2048/8 || hasP224Key(c)
}

// needsListedKey says whether Graven rejects a chain that Go has accepted.
func needsListedKey(state tls.ConnectionState) bool {
	isUsable := func(path []*x509.Certificate) bool { return !slices.ContainsFunc(path, hasListedKey) }
	return slices.ContainsFunc(state.PeerCertificates, hasP224Key) || !slices.ContainsFunc(state.VerifiedChains, isUsable)
}

// checkListedKeysAreLogged runs first, because the member limits the rate of its log lines on rejections.
func checkListedKeysAreLogged(m *member.Member, seed uint64, smallRSA crypto.Signer) {
	p224 := ecdsaKey(rand.New(rand.NewPCG(seed, 0)), elliptic.P224())
	for i, listed := range []struct {
		depth int
		key   crypto.Signer
		text  string
	}{
		{0, smallRSA, "an RSA key of 1024 bits"},
		{1, smallRSA, "an RSA key of 1024 bits"},
		{1, p224, "an ECDSA key on P-224"},
	} {
		g := newGenerator(seed, -2-i, nil)
		root := g.newCA("link 1", nil)
		g.links, g.anchor = []*certificate{copyOf(g.links[0], root), root}, 1
		g.links[listed.depth].key = listed.key
		s := g.finish()
		writeFile(anchorsFile, encodePEM(s.anchors))
		if acceptsClient(m, s, i) {
			panic("the member accepts " + listed.text)
		}
		pattern := fmt.Sprintf(`rejected connection.*link %d of %d\\" has %s`, listed.depth, g.index, listed.text)
		if groups, log := m.AwaitLog(pattern); groups == nil {
			panic(fmt.Sprintf("the member has not logged %q:\n%s", pattern, log))
		}
	}
}

type tally struct{ accepted, rejected, listed int }

func compare(graven, gravenctl string, seed uint64, indexes []int) (differences int, tallies map[string]*tally) {
	r := rand.New(rand.NewPCG(seed, 0))
	rsaKeys := []crypto.Signer{rsaKey(r, 1024, 65537), rsaKey(r, 2048, 65537), rsaKey(r, 2048, 3), rsaKey(r, 2048, 65537),
		rsaKey(r, 3072, 65537)}
	own := newGenerator(seed, -1, nil).finish()
	m := startMember(graven, own)
	defer m.Stop()
	checkListedKeysAreLogged(m, seed, rsaKeys[0])

	tallies = map[string]*tally{}
	for _, theme := range themes {
		tallies[theme.name] = &tally{}
	}
	for _, index := range indexes {
		s := generate(seed, index, rsaKeys)
		writeFile(anchorsFile, encodePEM(s.anchors))
		verdicts := [...]bool{client: acceptsClient(m, s, index), server: ctlAcceptsServer(gravenctl, s)}
		for presenter, accepted := range verdicts {
			state, err := verifyWithGo(s, side(presenter), own)
			switch t := tallies[s.themes[0]]; {
			case err != nil:
				t.rejected++
			case needsListedKey(state):
				t.listed++
				err = errors.New("accepted, but with a key that Graven rejects")
			default:
				t.accepted++
			}
			if accepted == (err == nil) {
				continue
			}
			differences++
			fmt.Printf("DIFFERENCE in chain %d %q of a %v, %s, host %q: Graven accepts: %v, Go's error: %v\n",
				index, s.themes, side(presenter), tls.VersionName(s.version), s.host, accepted, err)
			if len(indexes) == 1 {
				fmt.Printf("presented:\n%sanchors:\n%s", encodePEM(s.presented.Certificate), encodePEM(s.anchors))
			}
		}
	}
	return differences, tallies
}

func run() bool {
	graven, gravenctl := flag.String("graven", "", "the server"), flag.String("gravenctl", "", "the client")
	count, seed := flag.Int("count", 2500, "the number of chains"), flag.Uint64("seed", 1, "the seed")
	only := flag.Int("only", -1, "try only this chain, and print it if the verdicts differ")
	flag.Parse()
	indexes := []int{*only}
	if *only < 0 {
		indexes = make([]int, *count)
		for i := range indexes {
			indexes[i] = i
		}
	}
	fmt.Printf("%d chains, seed %d\n", len(indexes), *seed)
	*graven, *gravenctl = must(filepath.Abs(*graven)), must(filepath.Abs(*gravenctl))
	dir := must(os.MkdirTemp("", "chains"))
	defer os.RemoveAll(dir)
	// Relative paths keep the names of sockets short.
	if err := errors.Join(os.Chdir(dir), os.Mkdir("sockets", 0o700)); err != nil {
		panic(err)
	}

	differences, tallies := compare(*graven, *gravenctl, *seed, indexes)
	passed := differences == 0
	for _, theme := range themes {
		t := tallies[theme.name]
		fmt.Printf("%-18s %5d accepted %5d rejected %4d rejected beyond Go\n", theme.name, t.accepted, t.rejected, t.listed)
		// A theme with only one verdict would agree with a verifier that accepts or rejects everything.
		if *only < 0 && min(t.accepted, t.rejected) <= (t.accepted+t.rejected)/10 {
			fmt.Println("this theme has too few chains of one verdict")
			passed = false
		}
	}
	fmt.Printf("%d differences\n", differences)
	return passed
}

func main() {
	if !run() {
		os.Exit(1)
	}
}
