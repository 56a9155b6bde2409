package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

const timeout = 2 * time.Minute

// A member is a running Graven. All members use the same data directory, one after the other.
type member struct {
	address string
	// The warnings and errors that it logged while it started.
	warnings string
	stop     func()
}

// start returns the member's warnings and errors as an error if it exits.
func (s *setup) start(scheme string, flags ...string) (*member, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	command := exec.CommandContext(ctx, s.graven, append(flags,
		"--data-dir", filepath.Join(s.dir, "data"), "--bcrypt-cost=4", "--election-timeout=15000",
		"--listen-peer-urls=http://127.0.0.1:0",
		"--listen-client-urls="+scheme+"://127.0.0.1:0", "--advertise-client-urls="+scheme+"://127.0.0.1:1")...)
	log := must(command.StderrPipe())
	check(command.Start())
	m := &member{stop: func() { cancel(); _ = command.Wait() }}
	for lines := bufio.NewScanner(log); lines.Scan(); {
		var line struct{ Level, Msg, Address string }
		_ = json.Unmarshal(lines.Bytes(), &line)
		if strings.HasPrefix(line.Msg, "serving client traffic") {
			m.address = line.Address
			go io.Copy(io.Discard, log)
			return m, nil
		}
		if line.Level != "info" {
			m.warnings += lines.Text() + "\n"
		}
	}
	m.stop()
	if command.ProcessState.ExitCode() != 1 {
		panic(fmt.Sprintf("the member ended with %v:\n%s", command.ProcessState, m.warnings))
	}
	return nil, fmt.Errorf("the member does not start:\n%s", m.warnings)
}

// call sends a request to the JSON gateway, and returns the fields of the response.
func (m *member) call(path, token, body string) (map[string]any, error) {
	request := must(http.NewRequest("POST", "http://"+m.address+"/v3/"+path, strings.NewReader(body)))
	if token != "" {
		request.Header.Set("Authorization", token)
	}
	client := http.Client{Timeout: timeout, Transport: &http.Transport{DisableKeepAlives: true}}
	response := must(client.Do(request))
	defer response.Body.Close()
	text := must(io.ReadAll(response.Body))
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", path, bytes.TrimSpace(text))
	}
	var fields map[string]any
	return fields, json.Unmarshal(text, &fields)
}
