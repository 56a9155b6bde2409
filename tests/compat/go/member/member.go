// Package member starts a Graven member on free loopback ports.
package member

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"time"
)

const Timeout = 2 * time.Minute

var infoLine = regexp.MustCompile(`(?m)^\{"level":"info".*\n?`)

type Member struct {
	// Warnings has the warnings and errors that the member logged while it started.
	Address, Warnings, logFile string
	process                    *exec.Cmd
	exited                     chan struct{}
}

// Start keeps the data and the log in dir. It returns the warnings and errors as an error if the member exits with 1.
func Start(program, dir, scheme string, flags ...string) (*Member, error) {
	m := &Member{logFile: filepath.Join(dir, "member.log"), exited: make(chan struct{})}
	m.process = exec.Command(program, append(flags,
		"--data-dir", filepath.Join(dir, "data"), "--listen-peer-urls=http://127.0.0.1:0",
		"--listen-client-urls="+scheme+"://127.0.0.1:0", "--advertise-client-urls="+scheme+"://127.0.0.1:1")...)
	file, err := os.Create(m.logFile)
	m.process.Stderr = file
	if err := errors.Join(err, m.process.Start(), file.Close()); err != nil {
		panic(err)
	}
	go func() { _ = m.process.Wait(); close(m.exited) }()
	groups, log := m.AwaitLog(`\A((?s:.*?))serving client traffic.*"address":"([^"]*)"`)
	if groups == nil {
		if m.Stop(); m.process.ProcessState.ExitCode() != 1 {
			panic(fmt.Sprintf("the member did not serve, and ended with %v:\n%s", m.process.ProcessState, log))
		}
		return nil, fmt.Errorf("the member does not start:\n%s", infoLine.ReplaceAllString(log, ""))
	}
	m.Warnings, m.Address = infoLine.ReplaceAllString(groups[1], ""), groups[2]
	return m, nil
}

// AwaitLog returns the groups of the first match, and the log. The groups are nil after an exit or a timeout.
func (m *Member) AwaitLog(pattern string) (groups []string, log string) {
	expression, deadline := regexp.MustCompile(pattern), time.Now().Add(Timeout)
	for exited := false; groups == nil && !exited && time.Now().Before(deadline); {
		select {
		case <-m.exited:
			exited = true
		case <-time.After(5 * time.Millisecond):
		}
		text, _ := os.ReadFile(m.logFile)
		groups, log = expression.FindStringSubmatch(string(text)), string(text)
	}
	return groups, log
}

func (m *Member) Stop() {
	_ = m.process.Process.Kill()
	<-m.exited
}
