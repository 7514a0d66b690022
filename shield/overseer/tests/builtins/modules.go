package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"sort"
	"strings"
	"time"

	"github.com/open-policy-agent/opa/v1/ast"
	"github.com/open-policy-agent/opa/v1/bundle"
	"github.com/open-policy-agent/opa/v1/compile"
	"github.com/open-policy-agent/opa/v1/rego"
	"github.com/open-policy-agent/opa/v1/test/cases"
)

// Cases per module. They share modules because most of a module is OPA's runtime.
const caseCountMax = 300

// Compiles the conformance cases that need builtins of their host, and lists them in cases.jsonl: the module, the name
// of the case, and whether it fails in OPA.
func writeModules(directory string) {
	check(os.MkdirAll(directory, 0o755))
	var list []byte
	left := map[string]int{}
	for _, name := range []string{"v0", "v1"} {
		version := versions[name]
		var questions []question
		for _, c := range conformanceCases(name) {
			question := newQuestion(c, version, fmt.Sprintf("case%d", len(questions)))
			if question.reason != "" {
				left[question.reason]++
			} else if len(question.builtins) > 0 {
				questions = append(questions, question)
			}
		}
		for i := 0; i < len(questions); i += caseCountMax {
			some := questions[i:min(i+caseCountMax, len(questions))]
			module := fmt.Sprintf("%s-%d.wasm", name, i)
			check(os.WriteFile(filepath.Join(directory, module), build(some, version), 0o644))
			for _, question := range some {
				list = append(list, encode([]any{module, question.note, question.fails})...)
			}
		}
	}
	check(os.WriteFile(filepath.Join(directory, "cases.jsonl"), list, 0o644))
	fmt.Printf("%d cases\n", strings.Count(string(list), "\n"))
	var reasons []string
	for reason, count := range left {
		reasons = append(reasons, fmt.Sprintf("%d skipped: %s", count, reason))
	}
	sort.Strings(reasons)
	fmt.Println(strings.Join(reasons, "\n"))
}

// Builds one module for several cases. The input selects a case by name.
func build(questions []question, version ast.RegoVersion) []byte {
	var all bundle.Bundle
	all.Data = map[string]any{}
	// Some builtins return values outside their declared type, and the type checker would reject a direct comparison.
	verdict := "package conformance\nimport rego.v1\nsame(x, y) if x == y\n"
	for _, question := range questions {
		all.Modules = append(all.Modules, question.modules...)
		verdict += question.verdict
	}
	all.Modules = append(all.Modules, file("verdict.rego", ast.MustParseModuleWithOpts(verdict, parser(version))))
	compiler := compile.New().WithTarget(compile.TargetWasm).WithEntrypoints("conformance/verdict")
	compiler = compiler.WithRegoVersion(version).WithBundle(&all)
	check(compiler.Build(context.Background()))
	return compiler.Bundle().WasmModules[0].Raw
}

func parser(version ast.RegoVersion) ast.ParserOptions {
	return ast.ParserOptions{RegoVersion: version}
}

func file(name string, module *ast.Module) bundle.ModuleFile {
	return bundle.ModuleFile{URL: name, Path: name, RelativePath: name, Parsed: module, Raw: []byte(module.String())}
}

// A conformance case: its modules under a separate root, and a rule that allows if the result matches OPA's.
type question struct {
	note     string
	builtins []string
	modules  []bundle.ModuleFile
	verdict  string
	fails    bool
	reason   string
}

func newQuestion(c cases.TestCase, version ast.RegoVersion, root string) question {
	made := question{note: root + " " + c.Note}
	// The result is the set of all bindings of the variables in the query.
	query, err := ast.ParseBodyWithOpts(c.Query, parser(version))
	if err != nil {
		return made
	}
	var members []string
	for name := range query.Vars(ast.VarVisitorParams{SkipRefCallHead: true, SkipClosures: true}) {
		if !ast.RootDocumentNames.Contains(ast.VarTerm(string(name))) && !name.IsWildcard() {
			members = append(members, fmt.Sprintf("%q: %s", name, name))
		}
	}
	answers := "package conformance." + root + "\nimport rego.v1\nanswers contains {" + strings.Join(members, ", ") +
		"} if {" + strings.ReplaceAll(query.String(), "\n", ";") + "}"

	sources := append([]string{answers}, c.Modules...)
	var packages []ast.Ref
	for i, source := range sources {
		module, err := ast.ParseModuleWithOpts("", source, parser(version))
		if err != nil {
			made.builtins = nil
			if i == 0 {
				made.reason = "the query is not a valid rule body: " + err.Error()
			}
			return made
		}
		ast.WalkRefs(module, func(ref ast.Ref) bool {
			if name := ref.String(); ast.BuiltinMap[name] != nil && !native()[name] {
				made.builtins = append(made.builtins, name)
				if !provided()[name] {
					made.reason = name
				}
			}
			return false
		})
		packages = append(packages, module.Package.Path)
		_, err = ast.TransformRefs(module, func(ref ast.Ref) (ast.Value, error) { return rooted(ref, root), nil })
		check(err)
		made.modules = append(made.modules, file(fmt.Sprintf("%s/%d.rego", root, i), module))
	}
	if c.Note == "arithmetic/ceil, floor and round of 1e20" {
		made.reason = "OPA's compiled modules round 1e20 to a float, and its interpreter to an integer"
	}
	if made.reason != "" || len(made.builtins) == 0 {
		return made
	}

	c.Modules = sources
	options := append(options(c, version), rego.Query("data.conformance."+root+".answers = x"),
		rego.GenerateJSON(func(term *ast.Term, _ *rego.EvalContext) (any, error) { return text(term), nil }))
	ask := func(seconds int64) (rego.ResultSet, error) {
		return rego.New(append(options, rego.Time(time.Unix(seconds, 0)))...).Eval(context.Background())
	}
	results, err := ask(0)
	if made.fails = err != nil; made.fails && !strings.Contains(err.Error(), "eval_") {
		made.builtins = nil
		return made
	}
	if late, err := ask(4_000_000_000); err == nil && !reflect.DeepEqual(late, results) {
		made.reason = "the result depends on the clock"
		return made
	}
	with := ""
	if input := inputOf(c); input != nil {
		with = " with input as " + text(input)
	}
	if c.Data != nil {
		with += overridden(ast.MustParseRef("data"), ast.MustInterfaceToValue(*c.Data), packages, root)
	}
	expected := "_"
	if !made.fails {
		expected = results[0].Bindings["x"].(string)
	}
	made.verdict = fmt.Sprintf(`
verdict := "ALLOW" if { input.case == %[1]q; x := data.%[2]s.conformance.%[2]s.answers%[3]s; same(x, %[4]s) }
verdict := {"verdict": "BLOCK", "reason": json.marshal(x)} if {
	input.case == %[1]q; x := data.%[2]s.conformance.%[2]s.answers%[3]s; not same(x, %[4]s)
}
`, made.note, root, with, expected)
	return made
}

// Moves a reference to data under the root.
func rooted(ref ast.Ref, root string) ast.Ref {
	if !ref.HasPrefix(ast.DefaultRootRef) {
		return ref
	}
	return append(ast.Ref{ref[0], ast.StringTerm(root)}, ref[1:]...)
}

// Returns "with" clauses that replace the module's data by the case's, leaving packages intact.
func overridden(path ast.Ref, value ast.Value, packages []ast.Ref, root string) string {
	inside := len(path) == 1
	for _, name := range packages {
		inside = inside || name.HasPrefix(path)
	}
	if object, ok := value.(ast.Object); ok && inside {
		out := ""
		object.Foreach(func(key, value *ast.Term) {
			out += overridden(path.Append(key), value.Value, packages, root)
		})
		return out
	}
	return fmt.Sprintf(" with %s as %s", rooted(path, root), text(ast.NewTerm(value)))
}
