# Bounds the length and energy of one pulse. A policy cannot see the sound in an artifact, so each job must state limits,
# which the gateway checks before it fires. `input` is the job's payload. After a change, run:
#   opa build -t wasm -e nvm/safety/deny -o nvm-safety.tar.gz nvm-safety.rego
package nvm.safety

limits_max := {"seconds": 20, "joules": 2}

deny contains sprintf("limits.%s must be a number of at most %v", [unit, most]) if {
	some unit, most in limits_max
	not is_limited(unit, most)
}

is_limited(unit, most) if {
	is_number(input.limits[unit])
	input.limits[unit] <= most
}
