package main

// PEM text, as tools write it and as editors and shells change it.

import (
	"encoding/base64"
	"slices"
	"strings"
	"unicode/utf16"
)

type block struct {
	label, headers string
	der            []byte
}

func (b block) text(width int) string {
	text := "-----BEGIN " + b.label + "-----\n" + b.headers
	for line := range slices.Chunk([]byte(base64.StdEncoding.EncodeToString(b.der)), width) {
		text += string(line) + "\n"
	}
	return text + "-----END " + b.label + "-----\n"
}

type edit func(string) string

func replace(old, new string) edit {
	return func(text string) string { return strings.ReplaceAll(text, old, new) }
}

func unchanged(text string) string { return text }

func toUTF16(text string) string {
	var bytes []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		bytes = append(bytes, byte(unit), byte(unit>>8))
	}
	return string(bytes)
}

// file writes blocks as text. `damage` is the weight of each form that Go cannot read in full.
func (t *trial) file(damage int, blocks ...block) file {
	width := choose(t, []form[int]{{"64 columns", 6, 64}, {"76 columns", 2, 76}, {"70 columns", 1, 70}, {"unwrapped", 1, 1 << 20}})
	before := choose(t, []form[string]{
		{"no text between blocks", 6, ""},
		{"empty lines", 1, "\n\n"},
		{"bag attributes", 1, "Bag Attributes\n    localKeyID: 01 00\nKey Attributes: <No Attributes>\n"},
		{"comments in Latin-1", 1, "# Z\xfcrich\n"},
	})
	text := ""
	for _, block := range blocks {
		text += before + block.text(width)
	}
	text = choose(t, []form[edit]{
		{"unedited", 60, unchanged},
		{"CRLF", 20, replace("\n", "\r\n")},
		{"trailing spaces", 10, replace("\n", " \t\n")},
		{"double spacing", 10, replace("\n", "\n\n")},
		{"no final line break", 10, strings.TrimSpace},
		{"indented base64", 10, func(text string) string { return replace("\n  -----", "\n-----")(replace("\n", "\n  ")(text)) }},
		{"a header", 5, replace("KEY-----\nM", "KEY-----\nComment: exported\n\nM")},
		{"indented", damage, func(text string) string { return "  " + replace("\n", "\n  ")(text) }},
		{"joined without a line break", damage, replace("-----\n-----BEGIN", "----------BEGIN")},
		{"on one line", damage, replace("\n", " ")},
		{"escaped line breaks", damage, replace("\n", `\n`)},
		{"in quotes", damage, func(text string) string { return `"` + strings.TrimSpace(text) + `"` }},
		{"truncated", damage, func(text string) string { return text[:t.Intn(len(text))] }},
		{"a lost character", damage, func(text string) string { return text[:len(text)-50] + text[len(text)-49:] }},
		{"empty", damage, func(string) string { return "" }},
		{"UTF-16", damage, toUTF16},
		{"DER", damage, func(string) string { return string(blocks[0].der) }},
		{"all in base64", damage, func(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }},
	})(text)
	if !strings.HasSuffix(text, "-----\n") {
		return file{[]byte(text), []byte(text)}
	}
	tolerated := choose(t, []form[edit]{
		{"as Go reads it", 10, unchanged},
		{"byte order mark", 1, func(text string) string { return "\ufeff" + text }},
		{"CR", 1, replace("\n", "\r")},
	})
	return file{[]byte(tolerated(text)), []byte(text)}
}
