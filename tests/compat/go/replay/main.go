// Command replay writes a recording of graven-bench with etcd's Go client, and prints the rate and the latencies.
//
// usage: zstd -dc --long=27 RECORDING | replay [-copies N] [-writers N] ENDPOINT
//
// As in graven-bench replay, each copy has its own prefix and its own permutation of the letters, eight writers share a
// connection, and the changes of one key keep their order. All copies are in memory before the clock starts.
package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand"
	"os"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	prefix               = "/graven-bench/"
	headerBytes          = 9
	writersPerConnection = 8
	timeout              = time.Minute
)

type change struct {
	isDelete   bool
	key, value string
	// The next change of the same key, or nil.
	next *change
	// How many of its two conditions are open: its turn in the recording, and the previous change of its key.
	waits   int
	latency time.Duration
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// decode returns one copy of a recording. Copy 0 keeps the recorded text.
func decode(recording []byte, number int) (changes []*change) {
	var letters [256]byte
	for at := range letters {
		letters[at] = byte(at)
	}
	random := rand.New(rand.NewSource(int64(number)))
	for _, part := range [][]byte{letters['a' : 'z'+1], letters['A' : 'Z'+1]} {
		if number > 0 {
			random.Shuffle(len(part), func(i, j int) { part[i], part[j] = part[j], part[i] })
		}
	}
	last := map[string]*change{}
	for rest := recording; len(rest) > 0; {
		offset := len(recording) - len(rest)
		if len(rest) < headerBytes || rest[0] > 1 {
			log.Fatalf("offset %d: not a change; give a decompressed recording", offset)
		}
		keyBytes := int(binary.LittleEndian.Uint32(rest[1:]))
		end := headerBytes + keyBytes + int(binary.LittleEndian.Uint32(rest[5:]))
		if end > len(rest) {
			log.Fatalf("offset %d: the recording is truncated", offset)
		}
		text, group := slices.Clone(rest[headerBytes:end]), ""
		if bytes.HasPrefix(text[:keyBytes], []byte("/registry/secrets/")) {
			group = "secrets/"
		}
		for at, letter := range text {
			text[at] = letters[letter]
		}
		key := fmt.Sprintf("%s%scopy-%04d:%s", prefix, group, number, text[:keyBytes])
		one := &change{isDelete: rest[0] == 1, key: key, value: string(text[keyBytes:]), waits: 1}
		if previous := last[key]; previous != nil {
			previous.next, one.waits = one, 2
		}
		last[key], changes, rest = one, append(changes, one), rest[end:]
	}
	return changes
}

// A queue gives out the changes in order, and defers a change until the previous one of its key is written.
type queue struct {
	sync.Mutex
	rest []*change
}

// take returns the change to write after written, which is nil at the start. It returns nil at the end.
func (q *queue) take(written *change) *change {
	q.Lock()
	defer q.Unlock()
	if written != nil && written.next != nil {
		if written.next.waits--; written.next.waits == 0 {
			return written.next
		}
	}
	for len(q.rest) > 0 {
		one := q.rest[0]
		q.rest = q.rest[1:]
		if one.waits--; one.waits == 0 {
			return one
		}
	}
	return nil
}

func (one *change) write(client *clientv3.Client) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	begun := time.Now()
	if one.isDelete {
		must(client.Delete(ctx, one.key))
	} else {
		must(client.Put(ctx, one.key, one.value))
	}
	one.latency = time.Since(begun)
}

// connect fails if the prefix has keys: a server that compresses could gain from an earlier replay.
func connect(endpoint string) *clientv3.Client {
	client := must(clientv3.New(clientv3.Config{Endpoints: []string{endpoint}}))
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if must(client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())).Count > 0 {
		log.Fatalf("%s has keys already; use an empty store", prefix)
	}
	return client
}

func main() {
	log.SetFlags(0)
	copies, writers := flag.Int("copies", 1, "the number of copies"), flag.Int("writers", 64, "writes in flight")
	if flag.Parse(); flag.NArg() != 1 || *copies < 1 || *writers < 1 {
		log.Fatal("usage: zstd -dc --long=27 RECORDING | replay [-copies N] [-writers N] ENDPOINT")
	}
	recording := must(io.ReadAll(os.Stdin))
	var all []*change
	for number := range *copies {
		all = append(all, decode(recording, number)...)
	}
	if len(all) == 0 {
		log.Fatal("the recording is empty")
	}
	var clients []*clientv3.Client
	for len(clients)*writersPerConnection < *writers {
		clients = append(clients, connect(flag.Arg(0)))
	}
	var group sync.WaitGroup
	changes, begun := queue{rest: all}, time.Now()
	for writer := range *writers {
		group.Go(func() {
			for one := changes.take(nil); one != nil; one = changes.take(one) {
				one.write(clients[writer/writersPerConnection])
			}
		})
	}
	group.Wait()
	rate := float64(len(all)) / time.Since(begun).Seconds()
	slices.SortFunc(all, func(a, b *change) int { return int(a.latency - b.latency) })
	fmt.Printf("%d writes, %.0f writes/s, p50 %v, p99 %v\n", len(all), rate, all[len(all)/2].latency,
		all[len(all)*99/100].latency)
}
