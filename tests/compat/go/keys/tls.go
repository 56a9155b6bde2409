package main

// Trials of TLS files. A verdict is that of a whole handshake, so it includes a signature made with the key.

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/tlsutil"
)

// A pair is a certificate file and a key file, with Go's verdict.
type pair struct {
	certificate, key string
	chain            [][]byte
	verdict          error
	limit            string
}

func (t *trial) pair() pair {
	ca, own := t.authority("ca"), t.key()
	certified := own
	if t.Intn(15) == 0 {
		certified = t.key()
	}
	leaf, private := t.certificateBlock(ca, certified.Public()), t.relabel(t.privateBlock(own))
	issuer := block{label: "CERTIFICATE", der: ca.certificate.Raw}
	parameters := block{label: "EC PARAMETERS", der: oid(1, 2, 840, 10045, 3, 1, 7)}
	blocks := choose(t, []form[[2][]block]{
		{"two files", 12, [2][]block{{leaf}, {private}}},
		{"with the issuer", 6, [2][]block{{leaf, issuer}, {private}}},
		{"parameters before the key", 4, [2][]block{{leaf}, {parameters, private}}},
		{"everything in both files", 4, [2][]block{{private, leaf, issuer}, {leaf, issuer, private}}},
		{"the issuer first", 1, [2][]block{{issuer, leaf}, {private}}},
		{"the files switched", 1, [2][]block{{private}, {leaf}}},
	})
	certificate, key := t.file(1, blocks[0]...), t.file(1, blocks[1]...)
	loaded, verdict := tls.X509KeyPair(certificate.reference, key.reference)
	return pair{t.write("own.crt", certificate), t.write("own.key", key), loaded.Certificate, verdict, t.privateLimit(own)}
}

// sameChain checks that the other side presented the certificates that Go reads from the file. If Go reads none, any
// handshake is a difference.
func (p pair) sameChain(state tls.ConnectionState) error {
	isSame := func(presented *x509.Certificate, read []byte) bool { return bytes.Equal(presented.Raw, read) }
	if p.verdict == nil && !slices.EqualFunc(state.PeerCertificates, p.chain, isSame) {
		return errors.New("Graven presents other certificates")
	}
	return nil
}

func (t *trial) version() uint16 {
	return choose(t, []form[uint16]{{"TLS 1.2", 1, tls.VersionTLS12}, {"TLS 1.3", 1, tls.VersionTLS13}})
}

func dial(address string, config *tls.Config) (*tls.Conn, error) {
	config.InsecureSkipVerify = true
	return tls.DialWithDialer(&net.Dialer{Timeout: timeout}, "tcp", address, config)
}

func tryMemberPair(t *trial) (bool, error) {
	p, version := t.pair(), t.version()
	m, got := t.start("https", "--cert-file", p.certificate, "--key-file", p.key)
	if got == nil {
		defer m.Stop()
		if connection, err := dial(m.Address, &tls.Config{MaxVersion: version}); err != nil {
			got = fmt.Errorf("%w\n%s", err, m.Warnings)
		} else {
			got = p.sameChain(connection.ConnectionState())
			connection.Close()
		}
	}
	return p.verdict == nil, compare(p.verdict, got, p.limit, p.certificate, p.key)
}

func tryClientPair(t *trial) (bool, error) {
	p := t.pair()
	listener := must(tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
		Certificates: []tls.Certificate{t.authority("server").identity()},
		ClientAuth:   tls.RequireAnyClientCert,
		MaxVersion:   t.version(),
	}))
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	exited := make(chan error, 1)
	go func() {
		output, _ := exec.CommandContext(ctx, t.gravenctl, "get", "a", "--endpoints", listener.Addr().String(),
			"--insecure-skip-tls-verify", "--cert", p.certificate, "--key", p.key,
			"--dial-timeout", timeout.String(), "--command-timeout", timeout.String()).CombinedOutput()
		listener.Close()
		exited <- errors.New(string(output))
	}()
	accepted, err := listener.Accept()
	if err != nil {
		return p.verdict == nil, compare(p.verdict, <-exited, p.limit, p.certificate, p.key)
	}
	defer func() { cancel(); <-exited; accepted.Close() }()
	connection := accepted.(*tls.Conn)
	got := connection.HandshakeContext(ctx)
	if got == nil {
		got = p.sameChain(connection.ConnectionState())
	}
	// A certificate that only Go's parser rejects is the server's to report.
	return p.verdict == nil, compare(p.verdict, got, p.limit, "failed to parse client certificate")
}

func tryCAFile(t *trial) (bool, error) {
	cas := []authority{t.authority("first"), t.authority("second")}
	var blocks []block
	for _, ca := range cas {
		der := ca.certificate.Raw
		trust := sequence(sequence(oid(1, 3, 6, 1, 5, 5, 7, 3, 2)))
		blocks = append(blocks, choose(t, []form[block]{
			{"CERTIFICATE", 14, block{label: "CERTIFICATE", der: der}},
			{"TRUSTED CERTIFICATE", 4, block{label: "TRUSTED CERTIFICATE", der: der}},
			{"X509 CERTIFICATE", 2, block{label: "X509 CERTIFICATE", der: der}},
			{"another label", 1, block{label: "CA", der: der}},
			{"with a header", 1, block{"CERTIFICATE", "Name: ca\n\n", der}},
			{"with trust settings", 1, block{label: "TRUSTED CERTIFICATE", der: slices.Concat(der, trust)}},
			{"a truncated certificate", 1, block{label: "CERTIFICATE", der: der[:100]}},
		}))
	}
	contents := t.file(5, blocks...)
	server := t.authority("server")
	certificate := block{label: "CERTIFICATE", der: server.certificate.Raw}.text(64)
	key := block{label: "PRIVATE KEY", der: must(x509.MarshalPKCS8PrivateKey(server.key))}.text(64)
	own, reference := filepath.Join(t.dir, "server.pem"), filepath.Join(t.dir, "reference.pem")
	check(os.WriteFile(own, []byte(certificate+key), 0o600))
	check(os.WriteFile(reference, contents.reference, 0o600))
	if bytes.HasSuffix(contents.actual, []byte("\n")) && t.Intn(10) == 0 {
		t.forms = append(t.forms, "a key after the certificates, which Graven tolerates")
		contents.actual = append(contents.actual, key...)
	}
	path := t.write("ca.pem", contents)
	pool, verdict := tlsutil.NewCertPool([]string{reference})
	m, got := t.start("https", "--cert-file", own, "--key-file", own, "--trusted-ca-file", path)
	if got == nil {
		defer m.Stop()
	}
	if got != nil || verdict != nil {
		return false, compare(verdict, got, "", path)
	}
	var expected, served []bool
	for _, ca := range cas {
		_, err := ca.certificate.Verify(x509.VerifyOptions{Roots: pool})
		expected, served = append(expected, err == nil), append(served, isServed(m.Address, ca.identity()))
	}
	if !slices.Equal(expected, served) {
		return true, fmt.Errorf("Go trusts the CAs %v, Graven %v", expected, served)
	}
	// A file that ends between two blocks shows no damage.
	isIntact := expected[0] && bytes.Count(contents.reference, []byte("-----BEGIN ")) == 1
	if slices.Contains(served, false) && !isIntact && !strings.Contains(m.Warnings, path) {
		return false, fmt.Errorf("Graven trusts the CAs %v, and does not warn of the file", served)
	}
	return !slices.Contains(expected, false), nil
}

func isServed(address string, identity tls.Certificate) bool {
	present := func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &identity, nil }
	connection, err := dial(address, &tls.Config{GetClientCertificate: present})
	if err != nil {
		return false
	}
	defer connection.Close()
	check(connection.SetDeadline(time.Now().Add(timeout)))
	_, _ = connection.Write([]byte("GET /version HTTP/1.0\r\n\r\n"))
	_, err = connection.Read(make([]byte, 1))
	return err == nil
}
