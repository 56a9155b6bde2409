package main

import (
	"crypto/tls"
	"crypto/x509"
	"os"

	"go.uber.org/zap"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// target is a server's endpoint and the TLS configuration to connect with.
type target struct {
	endpoint string
	tls      *tls.Config
}

// newTarget loads the certificates of tests/compat/secure/serve.py. An empty directory name means no TLS.
func newTarget(endpoint, directory string) target {
	if directory == "" {
		return target{endpoint: endpoint}
	}
	caPEM, err := os.ReadFile(directory + "/ours.pem")
	if err != nil {
		die("certificates: %v", err)
	}
	certificate, err := tls.LoadX509KeyPair(directory+"/client.pem", directory+"/client.key")
	if err != nil {
		die("certificates: %v", err)
	}
	known := x509.NewCertPool()
	known.AppendCertsFromPEM(caPEM)
	return target{endpoint, &tls.Config{RootCAs: known, Certificates: []tls.Certificate{certificate}}}
}

// connect creates a client, and logs in unless user is empty.
func (e target) connect(user, password string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Endpoints: []string{e.endpoint}, DialTimeout: timeout, Logger: zap.NewNop(), TLS: e.tls, Username: user, Password: password,
	})
}

func (e target) mustConnect(user, password string) *clientv3.Client {
	client, err := e.connect(user, password)
	if err != nil {
		die("connect as %q: %v", user, err)
	}
	return client
}

// secure runs the checks that need authentication.
func (t *tour) secure(e target) {
	root := t.client
	t.client = e.mustConnect("tour", "secret")
	defer t.client.Close()
	_, err := e.connect("tour", "wrong")
	t.expectError("a wrong password", rpctypes.ErrGRPCAuthFailed, err)
	_, err = t.client.Put(t.ctx, "other", "1")
	t.expectError("a key without permission", rpctypes.ErrGRPCPermissionDenied, err)
	_, err = t.client.Get(t.ctx, "to", clientv3.WithPrefix())
	t.expectError("a range wider than the permission", rpctypes.ErrGRPCPermissionDenied, err)
	_, err = t.client.UserList(t.ctx)
	t.expectError("a root-only request", rpctypes.ErrGRPCPermissionDenied, err)

	t.certificate(e)
	t.mutex(e)
	t.election()
	t.password(e, root)
}

// certificate checks that a client without a login acts as the user in its certificate's common name.
func (t *tour) certificate(e target) {
	guest := e.mustConnect("", "")
	defer guest.Close()
	response, err := guest.Get(t.ctx, "tour/a")
	t.ok("a certificate's user reads", err)
	t.expectEqual("the value read", "a=one", keys(response.Kvs))
	_, err = guest.Put(t.ctx, "tour/a", "1")
	t.expectError("a certificate's user writes", rpctypes.ErrGRPCPermissionDenied, err)
}

func (t *tour) mutex(e target) {
	other := e.mustConnect("tour", "secret")
	defer other.Close()
	holder, waiter := t.session(t.client), t.session(other)
	held, wanted := concurrency.NewMutex(holder, "tour/lock"), concurrency.NewMutex(waiter, "tour/lock")
	t.ok("lock", held.Lock(t.ctx))
	t.expectEqual("a lock that is taken", concurrency.ErrLocked, wanted.TryLock(t.ctx))
	locked := make(chan error, 1)
	go func() { locked <- wanted.Lock(t.ctx) }()
	t.ok("the holder's session ends", holder.Close())
	t.ok("the waiter gets the lock", <-locked)
	t.ok("unlock", wanted.Unlock(t.ctx))
	t.ok("the waiter's session ends", waiter.Close())
}

func (t *tour) session(client *clientv3.Client) *concurrency.Session {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(60))
	t.ok("session", err)
	return session
}

func (t *tour) election() {
	session := t.session(t.client)
	defer session.Close()
	election := concurrency.NewElection(session, "tour/election")
	t.ok("campaign", election.Campaign(t.ctx, "me"))
	leader, err := election.Leader(t.ctx)
	t.ok("leader", err)
	t.expectEqual("leader", "me", string(leader.Kvs[0].Value))
	t.ok("resign", election.Resign(t.ctx))
	_, err = election.Leader(t.ctx)
	t.expectEqual("no leader", concurrency.ErrElectionNoLeader, err)
}

// password changes the password of a logged-in client, which logs in again automatically if it knows the new one.
func (t *tour) password(e target, root *clientv3.Client) {
	set := func(password string) {
		_, err := root.UserChangePassword(t.ctx, "tour", password)
		t.ok("change of a password", err)
	}
	set("secret")
	_, err := t.client.Put(t.ctx, "tour/a", "again")
	t.ok("a client logs in again", err)
	set("other")
	_, err = t.client.Put(t.ctx, "tour/a", "never")
	t.expectError("the old password", rpctypes.ErrGRPCAuthFailed, err)

	again := e.mustConnect("tour", "other")
	defer again.Close()
	response, err := again.Get(t.ctx, "tour/a")
	t.ok("the new password", err)
	t.expectEqual("the old password wrote nothing", "a=again", keys(response.Kvs))
}
