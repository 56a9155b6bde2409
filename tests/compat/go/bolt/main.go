// Creates, lists and checks files with bbolt itself.
//
//	bolt make SEED PAGE_BYTES FILE   a new file, after transactions with random operations
//	bolt check FILE                  runs bbolt's consistency check
//	bolt list FILE                   all buckets, keys and values, as the example bolt prints them
package main

import (
	"bufio"
	"fmt"
	"hash/fnv"
	"math/rand"
	"os"
	"strconv"

	"go.etcd.io/bbolt"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "bolt:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	switch {
	case len(args) == 4 && args[0] == "make":
		seed, err := strconv.ParseInt(args[1], 10, 64)
		if err != nil {
			return err
		}
		pageBytes, err := strconv.Atoi(args[2])
		if err != nil {
			return err
		}
		return create(seed, pageBytes, args[3])
	case len(args) == 2 && args[0] == "check":
		return view(args[1], check)
	case len(args) == 2 && args[0] == "list":
		return view(args[1], list)
	}
	return fmt.Errorf("usage: bolt make SEED PAGE_BYTES FILE | check FILE | list FILE")
}

func create(seed int64, pageBytes int, path string) error {
	random := rand.New(rand.NewSource(seed))
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{PageSize: pageBytes, NoFreelistSync: seed%2 == 0, NoSync: true})
	if err != nil {
		return err
	}
	for range 12 {
		err := db.Update(func(tx *bbolt.Tx) error {
			for range random.Intn(60) {
				name := fmt.Appendf(nil, "bucket %d", random.Intn(4))
				if random.Intn(150) == 0 && tx.Bucket(name) != nil {
					if err := tx.DeleteBucket(name); err != nil {
						return err
					}
					continue
				}
				bucket, err := tx.CreateBucketIfNotExists(name)
				if err != nil {
					return err
				}
				if err := change(random, bucket, pageBytes, 0); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	var length int64
	if err := db.View(func(tx *bbolt.Tx) error { length = tx.Size(); return nil }); err != nil {
		return err
	}
	if err := db.Close(); err != nil {
		return err
	}
	// Remove the space preallocated after the last page.
	return os.Truncate(path, length)
}

// change applies one random operation to a bucket or to a nested bucket.
func change(random *rand.Rand, bucket *bbolt.Bucket, pageBytes, depth int) error {
	if depth < 3 && random.Intn(5) == 0 {
		name := fmt.Appendf(nil, "within %d", random.Intn(2))
		nested, err := bucket.CreateBucketIfNotExists(name)
		if err != nil {
			return err
		}
		return change(random, nested, pageBytes, depth+1)
	}
	key := fmt.Appendf(nil, "%d", random.Intn(1000))
	switch random.Intn(20) {
	case 0:
		return bucket.SetSequence(random.Uint64())
	case 1, 2, 3:
		return bucket.Delete(key)
	case 4:
		return bucket.Put(key, randomBytes(random, random.Intn(2*pageBytes)))
	default:
		return bucket.Put(key, randomBytes(random, random.Intn(60)))
	}
}

func randomBytes(random *rand.Rand, length int) []byte {
	value := []byte{}
	for range length {
		value = append(value, byte(random.Int()))
	}
	return value
}

func view(path string, read func(*bbolt.Tx) error) error {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, PreLoadFreelist: true})
	if err != nil {
		return err
	}
	defer db.Close()
	return db.View(read)
}

func check(tx *bbolt.Tx) error {
	var first error
	for err := range tx.Check() {
		if first == nil {
			first = err
		}
	}
	return first
}

func list(tx *bbolt.Tx) error {
	out := bufio.NewWriter(os.Stdout)
	err := tx.ForEach(func(name []byte, bucket *bbolt.Bucket) error { return listBucket(out, name, bucket) })
	if err != nil {
		return err
	}
	return out.Flush()
}

func listBucket(out *bufio.Writer, name []byte, bucket *bbolt.Bucket) error {
	fmt.Fprintf(out, "%x has, at %d:\n", name, bucket.Sequence())
	err := bucket.ForEach(func(key, value []byte) error {
		if value == nil {
			return listBucket(out, key, bucket.Bucket(key))
		}
		sum := fnv.New64a()
		sum.Write(value)
		_, err := fmt.Fprintf(out, "%x = %d bytes, %016x\n", key, len(value), sum.Sum64())
		return err
	})
	fmt.Fprintf(out, "%x ends\n", name)
	return err
}
