package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"math"
	"os"
	"sort"

	"github.com/open-policy-agent/opa/v1/ast"
	"github.com/open-policy-agent/opa/v1/rego"
	"github.com/open-policy-agent/opa/v1/topdown"
)

// Longer calls from conformance cases are not recorded.
const callSizeMax = 3000

// The set of lines in calls.jsonl.
type table map[string]bool

// Re-evaluates the recorded calls, and adds those made by the conformance cases.
func writeCalls(path string) {
	old, err := os.ReadFile(path)
	check(err)
	calls := table{}
	lines := bufio.NewScanner(bytes.NewReader(old))
	lines.Buffer(nil, 1<<24)
	for lines.Scan() {
		var call []json.RawMessage
		var name string
		var texts []string
		check(json.Unmarshal(lines.Bytes(), &call))
		check(json.Unmarshal(call[0], &name))
		check(json.Unmarshal(call[1], &texts))
		operands := make([]*ast.Term, len(texts))
		for i, text := range texts {
			operands[i] = ast.MustParseTerm(text)
		}
		calls.add(name, topdown.GetBuiltin(name), operands, math.MaxInt)
	}
	for name := range provided() {
		calls.record(name)
	}
	for name, version := range versions {
		for _, c := range conformanceCases(name) {
			// The result is not needed: the calls are recorded as a side effect.
			_, _ = rego.New(append(options(c, version), rego.Query(c.Query))...).Eval(context.Background())
		}
	}
	var out []string
	for line := range calls {
		out = append(out, line)
	}
	sort.Strings(out)
	var all bytes.Buffer
	for _, line := range out {
		all.WriteString(line)
	}
	check(os.WriteFile(path, all.Bytes(), 0o644))
}

// Wraps the builtin so that each call is recorded.
func (calls table) record(name string) {
	builtin, count := topdown.GetBuiltin(name), len(ast.BuiltinMap[name].Decl.FuncArgs().Args)
	recorder := func(context topdown.BuiltinContext, operands []*ast.Term, then func(*ast.Term) error) error {
		if len(operands) >= count {
			calls.add(name, builtin, operands[:count], callSizeMax)
		}
		return builtin(context, operands, then)
	}
	topdown.RegisterBuiltinFunc(name, recorder)
}

func (calls table) add(name string, builtin topdown.BuiltinFunc, operands []*ast.Term, sizeMax int) {
	texts := make([]string, len(operands))
	for i, operand := range operands {
		texts[i] = text(operand)
	}
	early, late := evaluate(builtin, operands, "0"), evaluate(builtin, operands, "4000000000000000000")
	line := string(encode([]any{name, texts, early}))
	// Skip calls whose result depends on the clock.
	if len(line) <= sizeMax && line == string(encode([]any{name, texts, late})) {
		calls[line] = true
	}
}

// Returns the result as text, or nil if it is undefined or an error.
func evaluate(builtin topdown.BuiltinFunc, operands []*ast.Term, now string) any {
	context := topdown.BuiltinContext{
		Context: context.Background(), Capabilities: offline(ast.RegoV1), Time: ast.NumberTerm(json.Number(now)),
	}
	var found *ast.Term
	err := builtin(context, operands, func(term *ast.Term) error { found = term; return nil })
	if err != nil || found == nil {
		return nil
	}
	return text(found)
}
