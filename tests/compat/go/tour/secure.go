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

// entrance is where a server is, and with which certificates it lets in.
type entrance struct {
	endpoint string
	tls      *tls.Config
}

// newEntrance reads the certificates of tests/compat/secure/serve.py; without a folder there are none.
func newEntrance(endpoint, folder string) entrance {
	if folder == "" {
		return entrance{endpoint: endpoint}
	}
	authority, err := os.ReadFile(folder + "/ours.pem")
	if err != nil {
		die("certificates: %v", err)
	}
	certificate, err := tls.LoadX509KeyPair(folder+"/client.pem", folder+"/client.key")
	if err != nil {
		die("certificates: %v", err)
	}
	known := x509.NewCertPool()
	known.AppendCertsFromPEM(authority)
	return entrance{endpoint, &tls.Config{RootCAs: known, Certificates: []tls.Certificate{certificate}}}
}

// connect logs in if there is a user to be.
func (e entrance) connect(user, password string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Endpoints: []string{e.endpoint}, DialTimeout: patience, Logger: zap.NewNop(), TLS: e.tls, Username: user, Password: password,
	})
}

func (e entrance) mustConnect(user, password string) *clientv3.Client {
	client, err := e.connect(user, password)
	if err != nil {
		die("connect as %q: %v", user, err)
	}
	return client
}

// secure is what somebody who has to log in finds besides.
func (t *tour) secure(e entrance) {
	root := t.client
	t.client = e.mustConnect("tour", "secret")
	defer t.client.Close()
	_, err := e.connect("tour", "wrong")
	t.refused("a wrong password", rpctypes.ErrGRPCAuthFailed, err)
	_, err = t.client.Put(t.ctx, "other", "1")
	t.refused("a key of others", rpctypes.ErrGRPCPermissionDenied, err)
	_, err = t.client.Get(t.ctx, "to", clientv3.WithPrefix())
	t.refused("more than is permitted", rpctypes.ErrGRPCPermissionDenied, err)
	_, err = t.client.UserList(t.ctx)
	t.refused("what only root may", rpctypes.ErrGRPCPermissionDenied, err)

	t.certificate(e)
	t.mutex(e)
	t.election()
	t.password(e, root)
}

// certificate comes without a login: whoever it names is asking.
func (t *tour) certificate(e entrance) {
	guest := e.mustConnect("", "")
	defer guest.Close()
	answer, err := guest.Get(t.ctx, "tour/a")
	t.ok("a certificate's user reads", err)
	t.same("what it reads", "a=one", keys(answer.Kvs))
	_, err = guest.Put(t.ctx, "tour/a", "1")
	t.refused("a certificate's user writes", rpctypes.ErrGRPCPermissionDenied, err)
}

func (t *tour) mutex(e entrance) {
	other := e.mustConnect("tour", "secret")
	defer other.Close()
	holder, waiter := t.session(t.client), t.session(other)
	held, wanted := concurrency.NewMutex(holder, "tour/lock"), concurrency.NewMutex(waiter, "tour/lock")
	t.ok("lock", held.Lock(t.ctx))
	t.same("a lock that is taken", concurrency.ErrLocked, wanted.TryLock(t.ctx))
	locked := make(chan error, 1)
	go func() { locked <- wanted.Lock(t.ctx) }()
	t.ok("the holder's session ends", holder.Close())
	t.ok("the next one has the lock", <-locked)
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
	t.same("leader", "me", string(leader.Kvs[0].Value))
	t.ok("resign", election.Resign(t.ctx))
	_, err = election.Leader(t.ctx)
	t.same("no leader", concurrency.ErrElectionNoLeader, err)
}

// password changes under a client that is logged in: it logs in again by itself as long as it knows the right one.
func (t *tour) password(e entrance, root *clientv3.Client) {
	set := func(password string) {
		_, err := root.UserChangePassword(t.ctx, "tour", password)
		t.ok("change of a password", err)
	}
	set("secret")
	_, err := t.client.Put(t.ctx, "tour/a", "again")
	t.ok("a client logs in again", err)
	set("other")
	_, err = t.client.Put(t.ctx, "tour/a", "never")
	t.refused("the old password", rpctypes.ErrGRPCAuthFailed, err)

	again := e.mustConnect("tour", "other")
	defer again.Close()
	answer, err := again.Get(t.ctx, "tour/a")
	t.ok("the new password", err)
	t.same("what the old one did not write", "a=again", keys(answer.Kvs))
}
