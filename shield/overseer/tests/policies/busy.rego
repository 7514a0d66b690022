# A misbehaving policy, for isolation tests and benchmarks. `input.does` makes it exhaust memory (grow), fail (fail) or
# return a non-verdict (lie). Without `input.does` it runs until it is stopped; for other values it is undefined.
package busy

verdict := "ALLOW" if {
	not input.does
	some a in numbers.range(1, 100000)
	some b in numbers.range(1, 100000)
	a * b < 0
}

verdict := "ALLOW" if {
	input.does == "grow"
	line := concat("", [" " | some _ in numbers.range(1, 10000)])
	concat("", [line | some _ in numbers.range(1, 10000)]) != ""
}

verdict := "ALLOW" if {
	input.does == "fail"
	0 / (count(input) - 1) > 0
}

verdict := 42 if input.does == "lie"
