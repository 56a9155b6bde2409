// Command keys generates key and certificate files in the forms that tools and editors write, and checks that Graven
// accepts exactly those that Go's libraries accept as etcd calls them.
//
// usage: keys [-seed N] [-cases N] [-only N] [-lie] GRAVEN GRAVENCTL
//
// Graven may differ only as docs/reference/COMPATIBILITY.md lists. Each such form is marked where it is generated.
// Whenever Graven rejects a file, or a certificate in it, its output must name the file.
package main

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// A trial is one generated set of files.
type trial struct {
	*rand.Rand
	*setup
	// The names of the chosen forms.
	forms []string
}

// A setup is shared by all trials.
type setup struct {
	graven, gravenctl, dir string
	keys                   []key
	authRevision           float64
	// Gives Graven empty files, to show that the comparison can fail.
	lie bool
}

// A file has Graven's input, and the input from which Go's verdict is expected. They differ only by the forms that Graven
// tolerates and Go does not.
type file struct{ actual, reference []byte }

// A form is one way to write something. Forms that no library reads are chosen less often.
type form[T any] struct {
	name   string
	weight int
	value  T
}

func choose[T any](t *trial, forms []form[T]) T {
	total := 0
	for _, form := range forms {
		total += form.weight
	}
	at := t.Intn(total)
	for _, form := range forms {
		if at -= form.weight; at < 0 {
			t.forms = append(t.forms, form.name)
			return form.value
		}
	}
	panic("the weights add up to the total")
}

func (t *trial) write(name string, contents file) string {
	path := filepath.Join(t.dir, name)
	if t.lie {
		contents.actual = nil
	}
	check(os.WriteFile(path, contents.actual, 0o600))
	return path
}

// compare takes Go's and Graven's verdicts, where nil means accepted. Graven's output must contain one of `names` if it
// rejects the files, and `limit` if it rejects them because of a documented limit.
func compare(expected, got error, limit string, names ...string) error {
	switch {
	case got == nil && expected == nil && limit == "":
		return nil
	case got == nil:
		return fmt.Errorf("Graven accepts the files; Go's verdict: %v; Graven's limit: %q", expected, limit)
	case expected == nil && (limit == "" || !strings.Contains(got.Error(), limit)):
		return fmt.Errorf("Go accepts the files, Graven does not: %w", got)
	case !slices.ContainsFunc(names, func(name string) bool { return strings.Contains(got.Error(), name) }):
		return fmt.Errorf("Graven does not name the file: %w", got)
	}
	return nil
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	seed := flag.Int64("seed", 1, "decides all keys and forms")
	cases := flag.Int("cases", 400, "the number of trials")
	only := flag.Int("only", -1, "runs only the trial with this number, and keeps its files")
	lie := flag.Bool("lie", false, "plants a fault")
	flag.Parse()
	if flag.NArg() != 2 {
		fmt.Fprintln(os.Stderr, "usage: keys [flags] GRAVEN GRAVENCTL")
		os.Exit(2)
	}
	shared := &setup{graven: flag.Arg(0), gravenctl: flag.Arg(1), dir: must(os.MkdirTemp("", "keys")), lie: *lie}
	fmt.Printf("seed %d, files in %s\n", *seed, shared.dir)
	if err := run(shared, *seed, *cases, *only); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

func run(shared *setup, seed int64, cases, only int) error {
	if only < 0 {
		defer os.RemoveAll(shared.dir)
	}
	shared.keys = generateKeys(seed)
	shared.authRevision = enableAuthentication(shared)
	kinds := []struct {
		name string
		run  func(*trial) (isAccepted bool, difference error)
	}{{"member's key pair", tryMemberPair}, {"client's key pair", tryClientPair}, {"CA file", tryCAFile}, {"JWT keys", tryTokenKeys}}
	counts := map[string]int{}
	var differences []error
	for number := range cases {
		if only >= 0 && number != only {
			continue
		}
		kind := kinds[number%len(kinds)]
		t := &trial{Rand: rand.New(rand.NewSource(seed<<32 + int64(number))), setup: shared}
		isAccepted, err := kind.run(t)
		counts[fmt.Sprintf("%s, accepted by Go: %t", kind.name, isAccepted)]++
		if err != nil {
			forms := strings.Join(t.forms, "; ")
			differences = append(differences, fmt.Errorf("DIFFERENCE in trial %d, %s (%s):\n%w", number, kind.name, forms, err))
		}
	}
	for _, outcome := range slices.Sorted(maps.Keys(counts)) {
		fmt.Printf("%4d %s\n", counts[outcome], outcome)
	}
	if only < 0 && cases >= 200 && len(counts) < 2*len(kinds) {
		differences = append(differences, errors.New("Go gave the same verdict on all trials of a kind"))
	}
	return errors.Join(differences...)
}
