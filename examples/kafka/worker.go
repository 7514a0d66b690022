// Takes jobs from upper.jobs, and stores their text in upper case in upper.results.
package main

import (
	"bytes"
	"context"
	"log"
	"os"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

func main() {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(os.Args[1]),
		kgo.SASL(plain.Auth{User: "token", Pass: os.Getenv("ARQON_TOKEN")}.AsMechanism()),
		kgo.ShareGroup("upper"),
		kgo.ConsumeTopics("upper.jobs"),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
	)
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	for {
		fetches := client.PollFetches(ctx)
		fetches.EachError(func(_ string, _ int32, err error) { log.Print(err) })
		for job := range fetches.RecordsAll() {
			result := &kgo.Record{Topic: "upper.results", Partition: job.Partition, Value: bytes.ToUpper(job.Value)}
			for _, header := range job.Headers {
				if header.Key == "arqonbus-lease" {
					result.Headers = append(result.Headers, header)
				}
			}
			// The result must be stored before the job is accepted.
			if err := client.ProduceSync(ctx, result).FirstErr(); err != nil {
				log.Print(err)
				job.Ack(kgo.AckRelease)
			} else {
				job.Ack(kgo.AckAccept)
			}
		}
	}
}
