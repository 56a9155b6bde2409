package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"

	"graven/peers/member"
)

const timeout = member.Timeout

// start uses the same data directory for all members, one after the other.
func (s *setup) start(scheme string, flags ...string) (*member.Member, error) {
	return member.Start(s.graven, s.dir, scheme, append(flags, "--bcrypt-cost=4", "--election-timeout=15000")...)
}

// call sends a request to the JSON gateway, and returns the fields of the response.
func call(address, path, token, body string) (map[string]any, error) {
	request := must(http.NewRequest("POST", "http://"+address+"/v3/"+path, strings.NewReader(body)))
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
