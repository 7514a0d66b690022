// Generates the expected results of the Overseer's builtins with OPA. See README.md.
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/open-policy-agent/opa/v1/ast"
	"github.com/open-policy-agent/opa/v1/rego"
	"github.com/open-policy-agent/opa/v1/storage/inmem"
	"github.com/open-policy-agent/opa/v1/test/cases"
	"github.com/open-policy-agent/opa/v1/topdown"
)

var versions = map[string]ast.RegoVersion{"v0": ast.RegoV0, "v1": ast.RegoV1}

func main() {
	disableNetwork()
	switch {
	case len(os.Args) == 2 && os.Args[1] == "calls":
		writeCalls("calls.jsonl")
	case len(os.Args) == 3 && os.Args[1] == "modules":
		writeModules(os.Args[2])
	default:
		fmt.Fprintln(os.Stderr, "usage: go run . calls | go run . modules DIRECTORY")
		os.Exit(2)
	}
}

// Makes DNS lookups and HTTP requests fail.
func disableNetwork() {
	for _, name := range []string{"http.send", "net.lookup_ip_addr"} {
		topdown.RegisterBuiltinFunc(name, func(topdown.BuiltinContext, []*ast.Term, func(*ast.Term) error) error {
			return fmt.Errorf("%s is disabled in tests", name)
		})
	}
}

// Capabilities that allow no hosts, so that OPA cannot fetch a schema.
func offline(version ast.RegoVersion) *ast.Capabilities {
	capabilities := ast.CapabilitiesForThisVersion(ast.CapabilitiesRegoVersion(version))
	capabilities.AllowNet = []string{}
	return capabilities
}

// The directory of OPA's source, which contains the conformance cases.
func source() string {
	path, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/open-policy-agent/opa").Output()
	check(err)
	return strings.TrimSpace(string(path))
}

func conformanceCases(version string) []cases.TestCase {
	return cases.MustLoad(filepath.Join(source(), "v1/test/cases/testdata", version)).Sorted().Cases
}

// The interpreter options for a case.
func options(c cases.TestCase, version ast.RegoVersion) []func(*rego.Rego) {
	// Fix the clock: some cases pass the time to other builtins, and calls.jsonl must be reproducible.
	options := []func(*rego.Rego){
		rego.SetRegoVersion(version), rego.Capabilities(offline(version)), rego.Time(time.Unix(0, 0)),
	}
	for i, module := range c.Modules {
		options = append(options, rego.Module(fmt.Sprintf("%d.rego", i), module))
	}
	if c.Data != nil {
		options = append(options, rego.Store(inmem.NewFromObject(*c.Data)))
	}
	if input := inputOf(c); input != nil {
		options = append(options, rego.ParsedInput(input.Value))
	}
	return options
}

func inputOf(c cases.TestCase) *ast.Term {
	if c.InputTerm != nil {
		return ast.MustParseTerm(*c.InputTerm)
	}
	if c.Input != nil {
		return ast.NewTerm(ast.MustInterfaceToValue(*c.Input))
	}
	return nil
}

// Formats a value as a module does for its host.
func text(term *ast.Term) string {
	list := func(terms []*ast.Term) string {
		texts := make([]string, len(terms))
		for i, term := range terms {
			texts[i] = text(term)
		}
		return strings.Join(texts, ", ")
	}
	switch value := term.Value.(type) {
	case ast.String:
		// OPA cannot parse an unescaped byte order mark.
		return strings.ReplaceAll(strings.TrimSpace(string(encode(string(value)))), "\ufeff", `\ufeff`)
	case *ast.Array:
		var items []*ast.Term
		value.Foreach(func(item *ast.Term) { items = append(items, item) })
		return "[" + list(items) + "]"
	case ast.Set:
		if value.Len() == 0 {
			return "set()"
		}
		return "{" + list(value.Slice()) + "}"
	case ast.Object:
		var members []string
		for _, key := range value.Keys() {
			members = append(members, text(key)+": "+text(value.Get(key)))
		}
		return "{" + strings.Join(members, ", ") + "}"
	}
	return term.String()
}

func encode(value any) []byte {
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	check(encoder.Encode(value))
	return out.Bytes()
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
