// The client tour through the official Go client, go.etcd.io/etcd/client/v3.
//
// usage: tour-go ENDPOINT [CERTIFICATES]
//
// With certificates (see tests/compat/secure/serve.py) the tour uses mutual TLS and logs in.
//
// The expected responses come from etcd 3.7.1, which passes the same program. Revisions are relative to the starting
// revision (base), so the store need not be empty.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// timeout bounds every wait of the tour.
const timeout = 60 * time.Second

type tour struct {
	ctx    context.Context
	client *clientv3.Client
	base   int64
	checks int
}

func main() {
	if len(os.Args) != 2 && len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: tour-go ENDPOINT [CERTIFICATES]")
		os.Exit(2)
	}
	var certificates, user, password string
	if len(os.Args) == 3 {
		certificates, user, password = os.Args[2], "root", "secret"
	}
	server := newTarget(os.Args[1], certificates)
	client := server.mustConnect(user, password)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()

	t := &tour{ctx: ctx, client: client}
	t.clear()
	t.put()
	t.get()
	t.history()
	t.del()
	t.txn()
	t.lease()
	t.expiry()
	t.watchPast()
	t.watchLive()
	t.compact()
	t.maintenance()
	if user != "" {
		t.secure(server)
	}
	fmt.Printf("go tour: %d checks passed\n", t.checks)
}

func die(format string, arguments ...any) {
	fmt.Fprintf(os.Stderr, "go tour: "+format+"\n", arguments...)
	os.Exit(1)
}

func (t *tour) expectEqual(what string, expected, got any) {
	t.checks++
	if !reflect.DeepEqual(expected, got) {
		die("%s\n  expected %#v\n  got      %#v", what, expected, got)
	}
}

func (t *tour) ok(what string, err error) {
	t.checks++
	if err != nil {
		die("%s: %v", what, err)
	}
}

// expectError checks the gRPC code and message, and that the client maps the error to its own type.
func (t *tour) expectError(what string, expected error, err error) {
	t.checks++
	if err == nil {
		die("%s: succeeded, expected %v", what, expected)
	}
	if !errors.Is(err, rpctypes.Error(expected)) {
		die("%s: the client mapped the error to %#v, expected %#v", what, err, rpctypes.Error(expected))
	}
	var known rpctypes.EtcdError
	if !errors.As(err, &known) {
		die("%s: not an etcd error: %v", what, err)
	}
	want := status.Convert(expected)
	t.expectEqual(what+": code", want.Code(), known.Code())
	t.expectEqual(what+": text", want.Message(), known.Error())
}

// kv is a KeyValue without protobuf's internal fields, so that it is comparable.
type kv struct {
	key, value                     string
	create, modified, version, lid int64
}

func plain(k *mvccpb.KeyValue) kv {
	return kv{string(k.Key), string(k.Value), k.CreateRevision, k.ModRevision, k.Version, k.Lease}
}

func keys(kvs []*mvccpb.KeyValue) string {
	var out []string
	for _, k := range kvs {
		out = append(out, strings.TrimPrefix(string(k.Key), "tour/")+"="+string(k.Value))
	}
	return strings.Join(out, " ")
}

func (t *tour) clear() {
	response, err := t.client.Delete(t.ctx, "tour/", clientv3.WithPrefix())
	t.ok("clear", err)
	t.base = response.Header.Revision
	if response.Header.ClusterId == 0 || response.Header.MemberId == 0 || response.Header.RaftTerm == 0 {
		die("header is not filled: %v", response.Header)
	}
}

func (t *tour) put() {
	for i, name := range []string{"a", "b", "c"} {
		response, err := t.client.Put(t.ctx, "tour/"+name, fmt.Sprint(i+1))
		t.ok("put", err)
		t.expectEqual("revision of put", t.base+int64(i)+1, response.Header.Revision)
	}
	response, err := t.client.Put(t.ctx, "tour/a", "one", clientv3.WithPrevKV()) // +4
	t.ok("put with the previous value", err)
	t.expectEqual("previous", kv{"tour/a", "1", t.base + 1, t.base + 1, 1, 0}, plain(response.PrevKv))
	_, err = t.client.Put(t.ctx, "tour/a", "", clientv3.WithIgnoreValue()) // +5
	t.ok("put that keeps the value", err)
	_, err = t.client.Put(t.ctx, "tour/\x00\xff", "\x00binary\xff") // +6
	t.ok("put of binary", err)
	_, err = t.client.Put(t.ctx, "tour/empty", "") // +7
	t.ok("put of an empty value", err)

	_, err = t.client.Put(t.ctx, "", "value")
	t.expectError("put without a key", rpctypes.ErrGRPCEmptyKey, err)
	_, err = t.client.Put(t.ctx, "tour/absent", "", clientv3.WithIgnoreValue())
	t.expectError("ignore_value on a missing key", rpctypes.ErrGRPCKeyNotFound, err)
	_, err = t.client.Put(t.ctx, "tour/absent", "1", clientv3.WithIgnoreLease())
	t.expectError("ignore_lease on a missing key", rpctypes.ErrGRPCKeyNotFound, err)
	_, err = t.client.Put(t.ctx, "tour/a", "1", clientv3.WithLease(0x7fffffff))
	t.expectError("put with an unknown lease", rpctypes.ErrGRPCLeaseNotFound, err)
	raw := pb.NewKVClient(t.client.ActiveConnection())
	_, err = raw.Put(t.ctx, &pb.PutRequest{Key: []byte("tour/a"), Value: []byte("x"), IgnoreValue: true})
	t.expectError("ignore_value with a value", rpctypes.ErrGRPCValueProvided, rpctypes.Error(err))
	_, err = raw.Put(t.ctx, &pb.PutRequest{Key: []byte("tour/a"), Lease: 1, IgnoreLease: true})
	t.expectError("ignore_lease with a lease", rpctypes.ErrGRPCLeaseProvided, rpctypes.Error(err))
	_, err = t.client.Put(t.ctx, "tour/a", strings.Repeat("x", 1572864))
	t.expectError("put that is too large", rpctypes.ErrGRPCRequestTooLarge, err)
	_, err = raw.Put(t.ctx, &pb.PutRequest{Key: []byte("tour/a"), Value: make([]byte, 1572864+524288)})
	t.expectEqual("put above the limit of gRPC: code", codes.ResourceExhausted, status.Code(err))
}

func (t *tour) range_(what, expected string, count int64, more bool, key string, options ...clientv3.OpOption) {
	response, err := t.client.Get(t.ctx, key, options...)
	t.ok(what, err)
	t.expectEqual(what, expected, keys(response.Kvs))
	t.expectEqual(what+": count", count, response.Count)
	t.expectEqual(what+": more", more, response.More)
}

func (t *tour) get() {
	prefix := clientv3.WithPrefix()
	response, err := t.client.Get(t.ctx, "tour/a")
	t.ok("get", err)
	t.expectEqual("get", kv{"tour/a", "one", t.base + 1, t.base + 5, 3, 0}, plain(response.Kvs[0]))
	t.expectEqual("revision of a get", t.base+7, response.Header.Revision)
	t.range_("absent", "", 0, false, "tour/absent")
	all := "\x00\xff=\x00binary\xff a=one b=2 c=3 empty="
	t.range_("prefix", all, 5, false, "tour/", prefix)
	t.range_("range", "a=one b=2", 2, false, "tour/a", clientv3.WithRange("tour/c"))
	t.range_("empty range", "", 0, false, "tour/c", clientv3.WithRange("tour/a"))
	t.range_("limit", "a=one", 4, true, "tour/a", clientv3.WithRange("tour/z"), clientv3.WithLimit(1))
	t.range_("from key", "c=3 empty=", 2, false, "tour/c", clientv3.WithFromKey(), clientv3.WithMaxModRev(t.base+7))
	t.range_("count only", "", 5, false, "tour/", prefix, clientv3.WithCountOnly())
	t.range_("keys only", "a= b= c= empty=", 4, false, "tour/a", clientv3.WithRange("tour/z"), clientv3.WithKeysOnly())
	t.range_("serializable", "a=one", 1, false, "tour/a", clientv3.WithSerializable())

	az := clientv3.WithRange("tour/z")
	sorted := func(what, expected string, target clientv3.SortTarget, order clientv3.SortOrder) {
		t.range_("sort by "+what, expected, 4, false, "tour/a", az, clientv3.WithSort(target, order))
	}
	sorted("key down", "empty= c=3 b=2 a=one", clientv3.SortByKey, clientv3.SortDescend)
	sorted("version up", "b=2 c=3 empty= a=one", clientv3.SortByVersion, clientv3.SortAscend)
	sorted("version down", "a=one b=2 c=3 empty=", clientv3.SortByVersion, clientv3.SortDescend)
	sorted("create up", "a=one b=2 c=3 empty=", clientv3.SortByCreateRevision, clientv3.SortAscend)
	sorted("mod up", "b=2 c=3 a=one empty=", clientv3.SortByModRevision, clientv3.SortAscend)
	sorted("mod down", "empty= a=one c=3 b=2", clientv3.SortByModRevision, clientv3.SortDescend)
	sorted("value up", "empty= b=2 c=3 a=one", clientv3.SortByValue, clientv3.SortAscend)
	t.range_("first of a sort", "empty=", 4, true, "tour/a", az, clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortDescend), clientv3.WithLimit(1))

	t.range_("min mod", "a=one empty=", 4, false, "tour/a", az, clientv3.WithMinModRev(t.base+4))
	t.range_("max mod", "b=2 c=3", 4, false, "tour/a", az, clientv3.WithMaxModRev(t.base+4))
	t.range_("min create", "b=2 c=3 empty=", 4, false, "tour/a", az, clientv3.WithMinCreateRev(t.base+2))
	t.range_("max create", "a=one b=2", 4, false, "tour/a", az, clientv3.WithMaxCreateRev(t.base+2))

	_, err = t.client.Get(t.ctx, "")
	t.expectError("get without a key", rpctypes.ErrGRPCEmptyKey, err)
	raw := pb.NewKVClient(t.client.ActiveConnection())
	_, err = raw.Range(t.ctx, &pb.RangeRequest{Key: []byte("a"), SortOrder: 7})
	t.expectError("unknown sort order", rpctypes.ErrGRPCInvalidSortOption, rpctypes.Error(err))

	stream, err := t.client.GetStream(t.ctx, "tour/", prefix)
	t.ok("get as a stream", err)
	whole, err := clientv3.GetStreamToGetResponse(stream)
	t.ok("stream", err)
	t.expectEqual("stream", all, keys(whole.Kvs))
	t.expectEqual("stream: count", int64(5), whole.Count)
	t.expectEqual("stream: revision", t.base+7, whole.Header.Revision)
}

func (t *tour) history() {
	for at, expected := range map[int64]string{1: "a=1", 2: "a=1 b=2", 3: "a=1 b=2 c=3", 4: "a=one b=2 c=3"} {
		t.range_("history", expected, int64(strings.Count(expected, "=")), false, "tour/a", clientv3.WithRange("tour/d"), clientv3.WithRev(t.base+at))
	}
	_, err := t.client.Get(t.ctx, "tour/a", clientv3.WithRev(t.base+100))
	t.expectError("future revision", rpctypes.ErrGRPCFutureRev, err)
}

func (t *tour) del() {
	response, err := t.client.Delete(t.ctx, "tour/b", clientv3.WithRange("tour/d"), clientv3.WithPrevKV()) // +8
	t.ok("delete", err)
	t.expectEqual("deleted", int64(2), response.Deleted)
	t.expectEqual("previous of the deleted", "b=2 c=3", keys(response.PrevKvs))
	t.expectEqual("revision of a delete", t.base+8, response.Header.Revision)
	response, err = t.client.Delete(t.ctx, "tour/b")
	t.ok("delete of nothing", err)
	t.expectEqual("deleted nothing", int64(0), response.Deleted)
	t.expectEqual("revision of a delete of nothing", t.base+8, response.Header.Revision)
	t.range_("before the delete", "b=2", 1, false, "tour/b", clientv3.WithRev(t.base+7))
	_, err = t.client.Delete(t.ctx, "")
	t.expectError("delete without a key", rpctypes.ErrGRPCEmptyKey, err)
}

func (t *tour) txn() {
	response, err := t.client.Txn(t.ctx).
		If(clientv3.Compare(clientv3.Value("tour/a"), "=", "one"),
			clientv3.Compare(clientv3.Version("tour/a"), ">", 2),
			clientv3.Compare(clientv3.CreateRevision("tour/absent"), "=", 0),
			clientv3.Compare(clientv3.ModRevision("tour/a").WithRange("tour/b"), "<", t.base+8)).
		Then(clientv3.OpPut("tour/txn", "yes"),
			clientv3.OpGet("tour/a", clientv3.WithRange("tour/z")),
			clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version("tour/txn"), "=", 0)},
				[]clientv3.Op{clientv3.OpPut("tour/nested", "1")}, []clientv3.Op{clientv3.OpPut("tour/nested", "2")}),
								clientv3.OpDelete("tour/empty", clientv3.WithPrevKV())).
		Else(clientv3.OpPut("tour/txn", "no")).Commit() // +9
	t.ok("txn", err)
	t.expectEqual("txn took its then branch", true, response.Succeeded)
	t.expectEqual("revision of a txn", t.base+9, response.Header.Revision)
	t.expectEqual("responses of a txn", 4, len(response.Responses))
	t.expectEqual("put in a txn", t.base+9, response.Responses[0].GetResponsePut().Header.Revision)
	t.expectEqual("a range sees the puts before it", "a=one empty= txn=yes", keys(response.Responses[1].GetResponseRange().Kvs))
	t.expectEqual("nested txn", true, response.Responses[2].GetResponseTxn().Succeeded)
	t.expectEqual("delete in a txn", int64(1), response.Responses[3].GetResponseDeleteRange().Deleted)
	nested, err := t.client.Get(t.ctx, "tour/nested")
	t.ok("nested", err)
	t.expectEqual("nested", kv{"tour/nested", "1", t.base + 9, t.base + 9, 1, 0}, plain(nested.Kvs[0]))

	response, err = t.client.Txn(t.ctx).If(clientv3.Compare(clientv3.Value("tour/absent"), "!=", "x")).
		Else(clientv3.OpGet("tour/txn")).Commit()
	t.ok("read-only txn", err)
	t.expectEqual("a compare with the value of an absent key fails", false, response.Succeeded)
	t.expectEqual("revision of a read-only txn", t.base+9, response.Header.Revision)

	_, err = t.client.Txn(t.ctx).Then(clientv3.OpPut("tour/x", "1"), clientv3.OpPut("tour/x", "2")).Commit()
	t.expectError("a key put twice", rpctypes.ErrGRPCDuplicateKey, err)
	_, err = t.client.Txn(t.ctx).Then(clientv3.OpPut("tour/x", "1"), clientv3.OpDelete("tour/", clientv3.WithPrefix())).Commit()
	t.expectError("a put in a deleted range", rpctypes.ErrGRPCDuplicateKey, err)
	var many []clientv3.Op
	for i := range 129 {
		many = append(many, clientv3.OpPut(fmt.Sprintf("tour/many/%d", i), ""))
	}
	_, err = t.client.Txn(t.ctx).Then(many...).Commit()
	t.expectError("129 operations", rpctypes.ErrGRPCTooManyOps, err)
	_, err = t.client.Txn(t.ctx).Then(clientv3.OpPut("tour/x", "1"), clientv3.OpGet("tour/a", clientv3.WithRev(t.base+100))).Commit()
	t.expectError("a read of the future in a txn", rpctypes.ErrGRPCFutureRev, err)
	t.range_("a rejected txn writes nothing", "", 0, false, "tour/x")
}

func (t *tour) lease() {
	granted, err := t.client.Grant(t.ctx, 600)
	t.ok("grant", err)
	t.expectEqual("granted TTL", int64(600), granted.TTL)
	_, err = t.client.Put(t.ctx, "tour/leased", "1", clientv3.WithLease(granted.ID)) // +10
	t.ok("put with a lease", err)
	left, err := t.client.TimeToLive(t.ctx, granted.ID, clientv3.WithAttachedKeys())
	t.ok("time to live", err)
	t.expectEqual("granted TTL again", int64(600), left.GrantedTTL)
	t.expectEqual("attached keys", [][]byte{[]byte("tour/leased")}, left.Keys)
	if left.TTL < 590 || left.TTL > 600 {
		die("remaining TTL is %d", left.TTL)
	}
	kept, err := t.client.KeepAliveOnce(t.ctx, granted.ID)
	t.ok("keep alive", err)
	t.expectEqual("TTL after a keep-alive", int64(600), kept.TTL)
	leases, err := t.client.Leases(t.ctx)
	t.ok("leases", err)
	found := false
	for _, lease := range leases.Leases {
		found = found || lease.ID == granted.ID
	}
	t.expectEqual("the lease is listed", true, found)
	raw := pb.NewLeaseClient(t.client.ActiveConnection())
	_, err = raw.LeaseGrant(t.ctx, &pb.LeaseGrantRequest{ID: int64(granted.ID), TTL: 10})
	t.expectError("a lease id twice", rpctypes.ErrGRPCLeaseExist, rpctypes.Error(err))
	_, err = t.client.Grant(t.ctx, 9_000_000_001)
	t.expectError("too large a TTL", rpctypes.ErrGRPCLeaseTTLTooLarge, err)
	_, err = t.client.Revoke(t.ctx, granted.ID) // +11
	t.ok("revoke", err)
	_, err = t.client.Revoke(t.ctx, granted.ID)
	t.expectError("revoke twice", rpctypes.ErrGRPCLeaseNotFound, err)
	left, err = t.client.TimeToLive(t.ctx, granted.ID)
	t.ok("time to live of a revoked lease", err)
	t.expectEqual("TTL of a revoked lease", int64(-1), left.TTL)
	_, err = t.client.KeepAliveOnce(t.ctx, granted.ID)
	t.expectError("keep alive of a revoked lease", rpctypes.ErrGRPCLeaseNotFound, err)
	t.range_("revoking a lease deletes its keys", "", 0, false, "tour/leased")
}

func (t *tour) expiry() {
	granted, err := t.client.Grant(t.ctx, 1)
	t.ok("grant", err)
	t.expectEqual("the shortest TTL", int64(2), granted.TTL)
	watch := t.client.Watch(t.ctx, "tour/short")
	_, err = t.client.Put(t.ctx, "tour/short", "1", clientv3.WithLease(granted.ID)) // +12
	t.ok("put with a short lease", err)
	t.events("expiry", watch, t.base, "PUT short=1 @12", "DELETE short= @13")
}

// events reads the next events from a watch and compares them in the form "KIND key=value @revision".
func (t *tour) events(what string, watch clientv3.WatchChan, base int64, expected ...string) {
	deadline := time.After(timeout)
	var got []string
	for len(got) < len(expected) {
		select {
		case response, open := <-watch:
			if !open || response.Err() != nil {
				die("%s: the watch ended after %q: %v", what, got, response.Err())
			}
			for _, event := range response.Events {
				got = append(got, fmt.Sprintf("%s %s @%d", event.Type, keys([]*mvccpb.KeyValue{event.Kv}), event.Kv.ModRevision-base))
			}
		case <-deadline:
			die("%s: got only %q, expected %q", what, got, expected)
		}
	}
	t.expectEqual(what, expected, got)
}

func (t *tour) watchPast() {
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	t.events("watch from the past", t.client.Watch(ctx, "tour/a", clientv3.WithRange("tour/d"), clientv3.WithRev(t.base+1)), t.base,
		"PUT a=1 @1", "PUT b=2 @2", "PUT c=3 @3", "PUT a=one @4", "PUT a=one @5", "DELETE b= @8", "DELETE c= @8")
	t.events("watch without puts", t.client.Watch(ctx, "tour/", clientv3.WithPrefix(), clientv3.WithRev(t.base+1), clientv3.WithFilterPut()), t.base,
		"DELETE b= @8", "DELETE c= @8", "DELETE empty= @9", "DELETE leased= @11", "DELETE short= @13")
	watch := t.client.Watch(ctx, "tour/b", clientv3.WithRev(t.base+8), clientv3.WithPrevKV())
	response := <-watch
	t.ok("watch with the previous value", response.Err())
	t.expectEqual("previous value of a delete", kv{"tour/b", "2", t.base + 2, t.base + 2, 1, 0}, plain(response.Events[0].PrevKv))
	t.expectEqual("a delete is not a create", false, response.Events[0].IsCreate())
}

func (t *tour) watchLive() {
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	watch := t.client.Watch(ctx, "tour/live", clientv3.WithCreatedNotify())
	created := <-watch
	t.expectEqual("the watch is created", true, created.Created)
	t.expectEqual("revision of a new watch", t.base+13, created.Header.Revision)
	future := t.client.Watch(ctx, "tour/", clientv3.WithPrefix(), clientv3.WithRev(t.base+16), clientv3.WithCreatedNotify())
	t.expectEqual("the watch in the future is created", true, (<-future).Created)
	_, err := t.client.Put(ctx, "tour/live", "1") // +14
	t.ok("put", err)
	_, err = t.client.Put(ctx, "tour/other", "1") // +15
	t.ok("put", err)
	_, err = t.client.Delete(ctx, "tour/live") // +16
	t.ok("delete", err)
	_, err = t.client.Txn(ctx).Then(clientv3.OpPut("tour/live", "2"), clientv3.OpPut("tour/live2", "3")).Commit() // +17
	t.ok("txn", err)
	t.events("watch live", watch, t.base, "PUT live=1 @14", "DELETE live= @16", "PUT live=2 @17")
	t.events("watch from the future", future, t.base, "DELETE live= @16", "PUT live=2 @17", "PUT live2=3 @17")

	// Use a separate stream, because progress is reported only when every watch on the stream is synced.
	separate := clientv3.NewWatcher(t.client)
	defer separate.Close()
	progress := separate.Watch(ctx, "tour/progress", clientv3.WithCreatedNotify())
	<-progress
	t.ok("request progress", separate.RequestProgress(ctx))
	response := <-progress
	t.expectEqual("progress", true, response.IsProgressNotify())
	t.expectEqual("revision of progress", t.base+17, response.Header.Revision)
}

func (t *tour) compact() {
	response, err := t.client.Compact(t.ctx, t.base+9, clientv3.WithCompactPhysical())
	t.ok("compact", err)
	t.expectEqual("revision of a compaction", t.base+17, response.Header.Revision)
	_, err = t.client.Compact(t.ctx, t.base+9)
	t.expectError("compact twice", rpctypes.ErrGRPCCompacted, err)
	_, err = t.client.Compact(t.ctx, t.base+100)
	t.expectError("compact the future", rpctypes.ErrGRPCFutureRev, err)
	_, err = t.client.Get(t.ctx, "tour/a", clientv3.WithRev(t.base+8))
	t.expectError("read a compacted revision", rpctypes.ErrGRPCCompacted, err)
	t.range_("read the compacted revision itself", "a=one nested=1 txn=yes", 3, false, "tour/a", clientv3.WithRange("tour/z"), clientv3.WithRev(t.base+9))
	watch := t.client.Watch(t.ctx, "tour/a", clientv3.WithRev(t.base+1))
	canceled := <-watch
	t.expectEqual("watch from a compacted revision", rpctypes.ErrCompacted, canceled.Err())
	t.expectEqual("compact revision of a rejected watch", t.base+9, canceled.CompactRevision)
	_, open := <-watch
	t.expectEqual("a rejected watch is closed", false, open)
	t.events("watch from the compacted revision", t.client.Watch(t.ctx, "tour/", clientv3.WithPrefix(), clientv3.WithRev(t.base+9)), t.base,
		"PUT txn=yes @9", "PUT nested=1 @9", "DELETE empty= @9", "PUT leased=1 @10", "DELETE leased= @11", "PUT short=1 @12",
		"DELETE short= @13", "PUT live=1 @14", "PUT other=1 @15", "DELETE live= @16", "PUT live=2 @17", "PUT live2=3 @17")
}

func (t *tour) maintenance() {
	members, err := t.client.MemberList(t.ctx)
	t.ok("member list", err)
	t.expectEqual("members", 1, len(members.Members))
	state, err := t.client.Status(t.ctx, t.client.Endpoints()[0])
	t.ok("status", err)
	t.expectEqual("leader", members.Members[0].ID, state.Leader)
	hash, err := t.client.HashKV(t.ctx, t.client.Endpoints()[0], 0)
	t.ok("hash", err)
	t.expectEqual("compact revision of the hash", t.base+9, hash.CompactRevision)
	t.expectEqual("revision of the hash", t.base+17, hash.HashRevision)
}
