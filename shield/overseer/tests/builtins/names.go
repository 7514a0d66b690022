package main

import (
	"os"
	"path/filepath"
	"regexp"
	"sync"
)

type names map[string]bool

// The builtins that the Overseer implements.
var provided = sync.OnceValue(func() names {
	found := names{}
	for _, match := range matches("../../src/builtins.rs", `"([\w.]+)" => \w`) {
		found[match[1]] = true
	}
	return found
})

// The builtins that OPA compiles into the module.
var native = sync.OnceValue(func() names {
	named := map[string]string{}
	for _, match := range matches(filepath.Join(source(), "v1/ast/builtins.go"), `(\w+) = &Builtin{\s*Name:\s*"(.+)"`) {
		named[match[1]] = match[2]
	}
	// The compiler needs no function for these.
	found := names{"eq": true, "assign": true, "print": true, "rego.metadata.chain": true, "rego.metadata.rule": true}
	for _, match := range matches(filepath.Join(source(), "internal/compiler/wasm/wasm.go"), `ast\.(\w+)\.Name:\s+"\w+_`) {
		found[named[match[1]]] = true
	}
	return found
})

func matches(path, pattern string) [][]string {
	text, err := os.ReadFile(path)
	check(err)
	return regexp.MustCompile(pattern).FindAllStringSubmatch(string(text), -1)
}
