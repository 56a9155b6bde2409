package main

// Graven's verdicts: a member verifies the clients, and gravenctl the servers.

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"io"
	"net"
	"os"
	"os/exec"

	"graven/peers/member"
)

const (
	timeout     = member.Timeout
	anchorsFile = "anchors.pem"
)

func writeFile(name string, contents []byte) {
	if err := os.WriteFile(name, contents, 0o600); err != nil {
		panic(err)
	}
}

// startMember starts a member that presents own, and reloads anchorsFile when it changes.
func startMember(program string, own sample) *member.Member {
	key := must(x509.MarshalPKCS8PrivateKey(own.presented.PrivateKey))
	writeFile("member.key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
	writeFile("member.pem", encodePEM(own.presented.Certificate))
	writeFile(anchorsFile, encodePEM(own.anchors))
	return must(member.Start(program, ".", "https",
		"--cert-file", "member.pem", "--key-file", "member.key", "--client-cert-auth", "--trusted-ca-file", anchorsFile))
}

func acceptsClient(m *member.Member, s sample, variant int) bool {
	config := presentingClient(s)
	// The member must ignore the server name, whatever its form.
	config.ServerName = []string{"", "localhost", "localhost:2379"}[variant%3]
	if variant%5 == 0 {
		// The member lacks the first group, so with TLS 1.3 it asks for a second ClientHello.
		config.CurvePreferences = []tls.CurveID{tls.SecP384r1MLKEM1024, tls.CurveP256}
	}
	connection := tls.Client(withDeadline(must(net.Dial("tcp", m.Address))), config)
	defer connection.Close()
	// With TLS 1.3 a client learns of its rejection only when it reads.
	_, err := io.WriteString(connection, "GET /version HTTP/1.0\r\n\r\n")
	status := make([]byte, len("HTTP/1.0 200"))
	if err == nil {
		_, err = io.ReadFull(connection, status)
	}
	return succeeded(err) && bytes.HasSuffix(status, []byte("200"))
}

// ctlAcceptsServer lets gravenctl dial a unix socket, because it then verifies the socket's file name as the host.
func ctlAcceptsServer(program string, s sample) bool {
	path := "sockets/" + s.host
	listener := must(net.Listen("unix", path))
	defer listener.Close()
	ctl := exec.Command(program, "--endpoints", "unixs://"+path, "--cacert", anchorsFile,
		"--dial-timeout", timeout.String(), "--command-timeout", timeout.String(), "get", "a")
	if err := ctl.Start(); err != nil {
		panic(err)
	}
	exited := make(chan struct{})
	go func() {
		_ = ctl.Wait()
		// Ends the wait for a connection if gravenctl has rejected the file of anchors.
		listener.Close()
		close(exited)
	}()
	defer func() {
		_ = ctl.Process.Kill()
		<-exited
	}()
	connection, err := listener.Accept()
	if err != nil {
		return false
	}
	defer connection.Close()
	return succeeded(tls.Server(withDeadline(connection), presentingServer(s)).Handshake())
}
