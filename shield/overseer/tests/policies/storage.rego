# Reads its limits from the bundle's data.json.
package storage

deny contains sprintf("%s may hold %d bytes", [input.bucket, most]) if {
	most := data.buckets[input.bucket]
	input.size > most
}

deny contains "nobody knows this bucket" if not data.buckets[input.bucket]
