package main

// Trials of the keys for --auth-token jwt. Tokens must be valid in both directions.

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

const rootLogin = `{"name":"root","password":"password of root"}`

// enableAuthentication prepares the data directory, and returns its auth revision.
func enableAuthentication(s *setup) float64 {
	m := must(s.start("http"))
	defer m.Stop()
	must(call(m.Address, "auth/user/add", "", rootLogin))
	must(call(m.Address, "auth/user/grant", "", `{"user":"root","role":"root"}`))
	must(call(m.Address, "auth/enable", "", "{}"))
	token := must(call(m.Address, "auth/authenticate", "", rootLogin))["token"].(string)
	return must(strconv.ParseFloat(must(call(m.Address, "auth/status", token, "{}"))["authRevision"].(string), 64))
}

func (t *trial) method(key key) jwt.SigningMethod {
	var names []string
	switch public := key.Public().(type) {
	case *rsa.PublicKey:
		names = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512"}
	case *ecdsa.PublicKey:
		names = []string{map[int]string{224: "ES256", 256: "ES256", 384: "ES384", 521: "ES512"}[public.Params().BitSize]}
	case ed25519.PublicKey:
		names = []string{"EdDSA"}
	}
	if t.Intn(20) == 0 {
		names = []string{"RS256", "ES256", "ES384", "EdDSA"}
	}
	name := names[t.Intn(len(names))]
	t.forms = append(t.forms, name)
	return jwt.GetSigningMethod(name)
}

func (t *trial) publicFile(key key) file {
	spki := must(x509.MarshalPKIXPublicKey(key.Public()))
	forms := []form[block]{
		{"PUBLIC KEY", 8, block{label: "PUBLIC KEY", der: spki}},
		{"labeled RSA PUBLIC KEY", 2, block{label: "RSA PUBLIC KEY", der: spki}},
		{"a truncated public key", 1, block{label: "PUBLIC KEY", der: spki[:t.Intn(len(spki))]}},
	}
	if public, ok := key.Public().(*rsa.PublicKey); ok {
		pkcs1 := x509.MarshalPKCS1PublicKey(public)
		forms = append(forms, form[block]{"RSA PUBLIC KEY", 5, block{label: "RSA PUBLIC KEY", der: pkcs1}})
		forms = append(forms, form[block]{"PKCS #1 labeled PUBLIC KEY", 2, block{label: "PUBLIC KEY", der: pkcs1}})
	}
	// Graven also tolerates a certificate with an Ed25519 key, and ignores faults outside of a certificate's key.
	if _, ok := key.Public().(ed25519.PublicKey); !ok && t.Intn(3) == 0 {
		certificate := t.certificateBlock(t.authority("ca"), key.Public())
		if _, err := x509.ParseCertificate(certificate.der); err == nil {
			return t.file(1, certificate)
		}
	}
	return t.file(1, choose(t, forms))
}

// etcdKeys reads the files as etcd does. It returns a nil private key if the file is empty.
func etcdKeys(method jwt.SigningMethod, privateText, publicText []byte) (private crypto.Signer, public crypto.PublicKey, err error) {
	var privateErr, publicErr error
	switch method.(type) {
	case *jwt.SigningMethodECDSA:
		private, privateErr = jwt.ParseECPrivateKeyFromPEM(privateText)
		public, publicErr = jwt.ParseECPublicKeyFromPEM(publicText)
	case *jwt.SigningMethodEd25519:
		var parsed crypto.PrivateKey
		parsed, privateErr = jwt.ParseEdPrivateKeyFromPEM(privateText)
		private, _ = parsed.(crypto.Signer)
		public, publicErr = jwt.ParseEdPublicKeyFromPEM(publicText)
	default:
		private, privateErr = jwt.ParseRSAPrivateKeyFromPEM(privateText)
		public, publicErr = jwt.ParseRSAPublicKeyFromPEM(publicText)
	}
	switch {
	case len(privateText) == 0:
		return nil, public, publicErr
	case privateErr != nil || len(publicText) > 0 && publicErr != nil:
		return nil, nil, errors.Join(privateErr, publicErr)
	case len(publicText) > 0 && !private.Public().(interface{ Equal(crypto.PublicKey) bool }).Equal(public):
		return nil, nil, errors.New("the keys do not match")
	}
	return private, private.Public(), nil
}

func tryTokenKeys(t *trial) (bool, error) {
	key := t.key()
	method := t.method(key)
	option := "jwt,sign-method=" + method.Alg()
	var privateFile, publicFile file
	var limit string
	given := choose(t, []form[[2]bool]{{"both keys", 2, [2]bool{true, true}}, {"private", 2, [2]bool{true, false}}, {"public", 1, [2]bool{false, true}}})
	if given[0] {
		privateFile = t.file(1, t.relabel(t.privateBlock(key)))
		option += ",priv-key=" + t.write("jwt.key", privateFile)
		if len(privateFile.reference) > 0 {
			limit = t.privateLimit(key)
		}
	}
	if given[1] {
		if len(privateFile.reference) > 0 && t.Intn(10) == 0 {
			key = t.key()
		}
		publicFile = t.publicFile(key)
		option += ",pub-key=" + t.write("jwt.pub", publicFile)
	}
	private, public, verdict := etcdKeys(method, privateFile.reference, publicFile.reference)
	signer := key.Signer
	if private != nil {
		signer = private
	}
	var token string
	if verdict == nil {
		// etcd reports a key on the wrong curve only when it is used.
		claims := jwt.MapClaims{"username": "root", "revision": t.authRevision, "exp": time.Now().Add(time.Hour).Unix()}
		token, verdict = jwt.NewWithClaims(method, claims).SignedString(signer)
	}
	m, got := t.start("http", "--auth-token", option)
	if got == nil {
		defer m.Stop()
		if verdict == nil {
			got = exchangeTokens(m.Address, token, private != nil, public)
		}
	}
	return verdict == nil, compare(verdict, got, cmp.Or(limit, key.limit), "jwt.key", "jwt.pub", "keys don't match", "missing key data")
}

func exchangeTokens(address, token string, canSign bool, public crypto.PublicKey) error {
	if _, err := call(address, "auth/user/list", token, "{}"); err != nil || !canSign {
		return err
	}
	response, err := call(address, "auth/authenticate", "", rootLogin)
	if err != nil {
		return err
	}
	if _, err := jwt.Parse(response["token"].(string), func(*jwt.Token) (any, error) { return public, nil }); err != nil {
		return fmt.Errorf("Graven's token: %w", err)
	}
	return nil
}
