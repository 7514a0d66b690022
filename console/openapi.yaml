# Defines the routes and their parameters. A schema that is not listed here is the protobuf message of that name, and
# is added when this document is served.
openapi: "3.1.0"
info:
  title: ArqonBus console API
  version: set when served
  description: >-
    Every request acts with the caller's token. 64-bit integers are strings. Every successful JSON response also has
    `warnings`, a list of strings that say what it lacks. Unknown parameters are refused. A page of another origin may call
    submitJob, followJob, listQuestions and answerQuestion, with a bearer token and no cookies.
servers: [{ url: "." }]
security: [{ bearer: [] }]
paths:
  /queues/{topic}/jobs:
    parameters: [{ $ref: "#/components/parameters/topic" }]
    post:
      operationId: submitJob
      summary: Submit a job, and optionally wait for its result
      description: The body may be compressed with gzip. The job continues the trace in the headers traceparent and tracestate.
      parameters:
        - { $ref: "#/components/parameters/wait" }
        - { $ref: "#/components/parameters/pipeline" }
        - { name: Idempotency-Key, in: header, schema: { type: string }, description: "The job's id. A different id in the query is refused." }
        - { name: id, in: query, schema: { type: string }, description: "Makes the request idempotent: the queue runs one job for each id." }
        - { $ref: "#/components/parameters/key" }
        - { $ref: "#/components/parameters/schema" }
        - { $ref: "#/components/parameters/header" }
        - { name: delay, in: query, schema: { type: string }, description: Such as 10m. }
        - { name: due, in: query, schema: { type: string }, description: Deliver it no earlier than this timestamp. }
        - { name: ttl, in: query, schema: { type: string }, description: It expires unless it starts within this duration. }
        - { name: expires, in: query, schema: { type: string }, description: It expires unless it starts before this timestamp. }
        - { name: priority, in: query, schema: { type: integer } }
        - { name: in_order, in: query, schema: { type: boolean }, description: Run it after the earlier ordered jobs with its key. }
        - { name: needs, in: query, schema: { type: array, items: { type: string } }, description: Labels that its worker must have. }
        - { name: fairness_key, in: query, schema: { type: string }, description: Jobs with different values take turns. }
      requestBody: { $ref: "#/components/requestBodies/Payload" }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/Job" } } } }
        "202": { description: "Stored, and not ended yet", content: { application/json: { schema: { $ref: "#/components/schemas/Job" } } } }
        default: { $ref: "#/components/responses/Error" }
    get:
      operationId: listJobs
      summary: List jobs, newest first
      description: A page scans for about a second, so it may be short or empty although it has a cursor.
      parameters:
        - name: state
          in: query
          schema: { type: array, items: { type: string } }
          description: Any of open, scheduled, waiting, running, retrying, done; or any of succeeded, failed, cancelled, expired, dead.
        - { name: id, in: query, schema: { type: string }, description: The id that the job was submitted with. }
        - { name: key, in: query, schema: { type: string } }
        - name: worker
          in: query
          schema: { type: string }
          description: The worker that runs the job; with an outcome, the operator in its result.
        - name: since
          in: query
          schema: { type: string }
          description: A timestamp (RFC 3339 or Unix milliseconds), or a duration ago such as 2h.
        - { name: until, in: query, schema: { type: string }, description: As since. }
        - { name: where, in: query, schema: { type: string }, description: A CEL expression over `event` and its JSON payload `data`. }
        - { $ref: "#/components/parameters/pipeline" }
        - { name: limit, in: query, schema: { type: integer }, description: "1 to 1,000. The default is 50." }
        - { name: payload_size, in: query, schema: { type: integer }, description: "Adds this many bytes of each input and result, up to 4,096." }
        - { $ref: "#/components/parameters/cursor" }
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [jobs, cursor]
                properties:
                  jobs: { type: array, items: { $ref: "#/components/schemas/JobRow" } }
                  cursor: { type: [string, "null"], description: Null on the last page. }
        default: { $ref: "#/components/responses/Error" }
  /pipelines:
    get:
      operationId: listPipelines
      summary: List the pipelines of an app or of all queues, newest first
      description: Each is listed once, as the job that started it. A job that was retried is left out in favour of its retry.
      parameters:
        - { name: app, in: query, schema: { type: string } }
        - { name: state, in: query, schema: { type: array, items: { type: string } }, description: As in listJobs. }
        - { name: ended_since, in: query, schema: { type: string }, description: "With an outcome as the state: a timestamp, or a duration ago such as 2h." }
        - { name: limit, in: query, schema: { type: integer }, description: "1 to 1,000. The default is 50." }
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [pipelines, partial]
                properties:
                  pipelines: { type: array, items: { $ref: "#/components/schemas/JobRow" } }
                  partial: { type: boolean, description: "There may be more, because it reached the limit or has searched for 5 s." }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/jobs/retry:
    parameters: [{ $ref: "#/components/parameters/topic" }]
    post:
      operationId: retryJobs
      summary: Count or resubmit the failed and dead-lettered jobs that match
      requestBody: { content: { application/json: { schema: { $ref: "#/components/schemas/Selection" } } } }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/Selected" } } } }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/jobs/cancel:
    parameters: [{ $ref: "#/components/parameters/topic" }]
    post:
      operationId: cancelJobs
      summary: Count or cancel the open jobs that match
      requestBody: { content: { application/json: { schema: { $ref: "#/components/schemas/Selection" } } } }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/Selected" } } } }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/jobs/{partition}/{offset}:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    get:
      operationId: getJob
      summary: Get a job with its payload and result
      parameters: [{ $ref: "#/components/parameters/wait" }, { $ref: "#/components/parameters/pipeline" }]
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/Job" } } } }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/jobs/{partition}/{offset}/log:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    get:
      operationId: getJobLog
      summary: Read a page of a job's log and progress
      parameters:
        - { $ref: "#/components/parameters/cursor" }
        - { name: replay, in: query, schema: { type: string }, description: "The id of a replay, to read the log of its attempts instead." }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/JobLog" } } } }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/jobs/{partition}/{offset}/events:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    get:
      operationId: followJob
      summary: Follow a job and the jobs that it hands over to, as server-sent events
      description: >-
        Needs permission to read the results of each job. The last event is `end` or `failure`. If the response ends
        without either, repeat the request with the last id received.
      parameters:
        - { name: Last-Event-ID, in: header, schema: { type: string }, description: Resume after the event with this id. }
        - { name: after, in: query, schema: { type: string }, description: "As Last-Event-ID, which takes precedence." }
      responses:
        "200": { description: OK, content: { text/event-stream: { schema: { $ref: "#/components/schemas/JobEvents" } } } }
        "204": { description: The id is that of the event `end`. }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/jobs/{partition}/{offset}/answer:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    post:
      operationId: answerQuestion
      summary: Answer a question
      description: Needs the permission `answer`. The first answer is stored, and a later one gets 409.
      requestBody:
        required: true
        description: The answer, which must fit the queue's answer_schema.
        content: { application/json: { schema: {} } }
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema: { type: object, required: [answered_by], properties: { answered_by: { type: string, description: The token's subject. } } }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/questions:
    parameters: [{ $ref: "#/components/parameters/topic" }]
    get:
      operationId: listQuestions
      summary: List the questions that await an answer, newest first
      description: A page may be short or empty although it has a cursor.
      parameters:
        - { name: limit, in: query, schema: { type: integer }, description: "1 to 1,000. The default is 50." }
        - { $ref: "#/components/parameters/cursor" }
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [questions, answer_schema, cursor]
                properties:
                  questions:
                    type: array
                    items:
                      type: object
                      required: [position, job_id, time_ms, input]
                      properties:
                        position: { $ref: "#/components/schemas/Position" }
                        job_id: { type: [string, "null"] }
                        time_ms: { $ref: "#/components/schemas/Int64" }
                        input: { $ref: "#/components/schemas/Event" }
                  answer_schema: { description: The JSON Schema that an answer must fit. }
                  cursor: { type: [string, "null"] }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/jobs/{partition}/{offset}/steps:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    get:
      operationId: getJobSteps
      summary: List the recorded steps of a job, and its latest checkpoint
      parameters:
        - { name: value_size, in: query, schema: { type: integer, minimum: 0, maximum: 1048576, default: 4096 }, description: "How many bytes of each value to return; 0 reads no values." }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/RecordedSteps" } } } }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/jobs/{partition}/{offset}/retry:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    post:
      operationId: retryJob
      summary: Resubmit a job whose latest run failed or was dead-lettered, or the failed jobs that it has handed over to
      requestBody:
        content: { application/json: { schema: { type: object, properties: { refire: { type: boolean, description: Required if the job may have fired. }, rerun_steps: { $ref: "#/components/schemas/RerunSteps" } } } } }
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [position, duplicate]
                properties:
                  position: { $ref: "#/components/schemas/Position", description: The latest run. }
                  duplicate: { type: boolean, description: "That run already existed, so nothing was submitted." }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/jobs/{partition}/{offset}/cancel:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    post:
      operationId: cancelJob
      summary: Cancel a job, or the unfinished jobs that it has handed over to
      requestBody: { content: { application/json: { schema: { type: object, properties: { reason: { type: string } } } } } }
      responses: { "200": { $ref: "#/components/responses/Done" }, default: { $ref: "#/components/responses/Error" } }
  /queues/{topic}/jobs/{partition}/{offset}/pipeline:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    get:
      operationId: getPipeline
      summary: List the jobs that a job has handed over to, and the members of their joins
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/Timeline" } } } }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/jobs/{partition}/{offset}/pipeline/retry:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    post:
      operationId: retryPipeline
      summary: Resume a failed pipeline at its failed jobs
      requestBody:
        content: { application/json: { schema: { type: object, properties: { refire: { type: boolean, description: Required if a job may have fired. }, rerun_steps: { $ref: "#/components/schemas/RerunSteps" } } } } }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/ChangedSteps" } } } }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/jobs/{partition}/{offset}/pipeline/cancel:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    post:
      operationId: cancelPipeline
      summary: Cancel the unfinished jobs and members of a pipeline, except jobs that other callers share
      requestBody: { content: { application/json: { schema: { type: object, properties: { reason: { type: string } } } } } }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/ChangedSteps" } } } }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}:
    parameters: [{ $ref: "#/components/parameters/topic" }]
    post:
      operationId: changeQueue
      summary: Pause or resume a queue
      requestBody:
        content:
          application/json:
            schema:
              type: object
              required: [action]
              properties: { action: { enum: [pause, resume] }, group: { type: string, description: "By default, all groups." } }
      responses: { "200": { $ref: "#/components/responses/Done" }, default: { $ref: "#/components/responses/Error" } }
  /queues/{topic}/dead-letters:
    parameters: [{ $ref: "#/components/parameters/topic" }]
    get:
      operationId: listDeadLetters
      summary: List open dead letters, oldest first in each partition
      parameters: [{ $ref: "#/components/parameters/cursor" }]
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [count, dead_letters, cursor, until]
                properties:
                  count: { $ref: "#/components/schemas/Int64" }
                  exclusive: { type: boolean, description: "The queue is exclusive, so a retry may need refire." }
                  dead_letters:
                    type: array
                    items:
                      type: object
                      required: [event, job, reason]
                      properties: { event: { $ref: "#/components/schemas/EventSummary" }, job: { type: [string, "null"] }, reason: { type: string } }
                  cursor: { type: [string, "null"] }
                  until: { type: array, items: { type: string }, description: Selects all that were counted. }
        default: { $ref: "#/components/responses/Error" }
    post:
      operationId: changeDeadLetters
      summary: Retry or drop dead letters
      requestBody:
        content:
          application/json:
            schema:
              type: object
              required: [action]
              properties:
                action: { enum: [retry, drop] }
                refire: { type: boolean, description: Required to retry jobs that may have fired. }
                positions: { type: array, items: { type: string }, description: PARTITION/OFFSET in the dead-letter topic. }
                until: { type: array, items: { type: string }, description: "From a listing, instead of positions." }
      responses:
        "200":
          description: OK
          content: { application/json: { schema: { type: object, required: [changed], properties: { changed: { type: integer } } } } }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/budget:
    parameters: [{ $ref: "#/components/parameters/topic" }]
    get:
      operationId: getBudget
      summary: Get the budget and the open pulses of an exclusive queue
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/RigState" } } } }
        default: { $ref: "#/components/responses/Error" }
    post:
      operationId: changeBudget
      summary: Change the budget of an exclusive queue
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                runs: { type: string, description: "A whole number, or none." }
                microjoules: { type: string }
                microseconds: { type: string }
                reset: { type: boolean, description: Forget what has been spent. }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/RigState" } } } }
        default: { $ref: "#/components/responses/Error" }
  /queues/{topic}/acknowledge:
    parameters: [{ $ref: "#/components/parameters/topic" }]
    post:
      operationId: acknowledgePulses
      summary: State that the hardware of an exclusive queue is off
      description: Closes its open pulses, so that waiting jobs may fire.
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [through, reason]
              properties:
                through: { type: string, description: The id of the last pulse that was open before you checked. Later ones stay open. }
                reason: { type: string, description: "How you know, for the audit log." }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/RigState" } } } }
        default: { $ref: "#/components/responses/Error" }
  /schedules:
    get:
      operationId: listSchedules
      summary: List schedules
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [schedules]
                properties: { schedules: { type: array, items: { $ref: "#/components/schemas/ScheduleStatus" } } }
        default: { $ref: "#/components/responses/Error" }
  /schedules/{name}:
    parameters: [{ $ref: "#/components/parameters/name" }]
    post:
      operationId: changeSchedule
      summary: Pause, resume or delete a schedule
      requestBody:
        content: { application/json: { schema: { type: object, required: [action], properties: { action: { enum: [pause, resume, delete] } } } } }
      responses: { "200": { $ref: "#/components/responses/Done" }, default: { $ref: "#/components/responses/Error" } }
  /schedules/{name}/run:
    parameters: [{ $ref: "#/components/parameters/name" }]
    post:
      operationId: runSchedule
      summary: Submit a schedule's job now, independently of its firings and its overlap policy
      responses:
        "200":
          description: OK
          content:
            application/json: { schema: { type: object, required: [position], properties: { position: { $ref: "#/components/schemas/Position" } } } }
        default: { $ref: "#/components/responses/Error" }
  /topics:
    get:
      operationId: listTopics
      summary: List topics
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [topics]
                properties:
                  topics:
                    type: array
                    items:
                      type: object
                      required: [topic, class, partition_count, exclusive, has_questions]
                      properties:
                        topic: { type: string }
                        class: { enum: [events, jobs, results, streams, dead, system, artifacts] }
                        partition_count: { type: integer }
                        exclusive: { type: boolean }
                        has_questions: { type: boolean }
        default: { $ref: "#/components/responses/Error" }
  /topics/{topic}:
    parameters: [{ $ref: "#/components/parameters/topic" }]
    get:
      operationId: getTopic
      summary: Get a topic's settings and partitions
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/TopicStatus" } } } }
        default: { $ref: "#/components/responses/Error" }
  /topics/{topic}/events:
    parameters: [{ $ref: "#/components/parameters/topic" }]
    get:
      operationId: listEvents
      summary: Browse, search or tail a topic
      description: A page scans for about half a second. Follow the cursor to search further.
      parameters:
        - { name: order, in: query, schema: { enum: [newest, oldest] } }
        - { name: partition, in: query, schema: { type: integer } }
        - { name: from, in: query, schema: { type: string }, description: "An offset, a timestamp, or a duration ago such as 2h." }
        - { name: until, in: query, schema: { type: string }, description: "As from, and exclusive." }
        - { name: contains, in: query, schema: { type: string }, description: Text in the payload or the key; case matters. }
        - { name: where, in: query, schema: { type: string }, description: A CEL expression over `event` and its JSON payload `data`. }
        - { name: limit, in: query, schema: { type: integer }, description: "1 to 500. The default is 50." }
        - name: payload_size
          in: query
          schema: { type: integer }
          description: Bytes of each payload to return, up to 4,096. The default is 256.
        - { $ref: "#/components/parameters/cursor" }
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [events, cursor, tail, scanned, remaining, filter_error]
                properties:
                  events: { type: array, items: { $ref: "#/components/schemas/EventSummary" } }
                  cursor: { type: [string, "null"], description: Continues with the remaining events. Null if there are none. }
                  tail: { type: string, description: "As a cursor, selects the events that were written after this page." }
                  scanned: { $ref: "#/components/schemas/Int64" }
                  remaining: { $ref: "#/components/schemas/Int64", description: Events in the range that were not scanned. A tail skips them. }
                  filter_error: { type: [string, "null"], description: An event on which `where` failed. Such events do not match. }
        default: { $ref: "#/components/responses/Error" }
    post:
      operationId: publishEvent
      summary: Publish an event
      parameters:
        - { $ref: "#/components/parameters/key" }
        - { $ref: "#/components/parameters/schema" }
        - { $ref: "#/components/parameters/header" }
        - { name: tombstone, in: query, schema: { type: boolean }, description: Deletes the key from a compacted topic. The body must be empty. }
      requestBody: { $ref: "#/components/requestBodies/Payload" }
      responses:
        "201":
          description: Created
          content:
            application/json: { schema: { type: object, required: [position], properties: { position: { $ref: "#/components/schemas/Position" } } } }
        default: { $ref: "#/components/responses/Error" }
  /topics/{topic}/events/{partition}/{offset}:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    get:
      operationId: getEvent
      summary: Get an event
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/Event" } } } }
        default: { $ref: "#/components/responses/Error" }
  /topics/{topic}/events/{partition}/{offset}/payload:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    get:
      operationId: getPayload
      summary: Download an event's payload
      responses: { "200": { $ref: "#/components/responses/Download" }, default: { $ref: "#/components/responses/Error" } }
  /topics/{topic}/events/{partition}/{offset}/lineage:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    get:
      operationId: getLineage
      summary: Get an event's causes and the events derived from it
      parameters: [{ name: limit, in: query, schema: { type: integer }, description: "1 to 2,000 events. The default is 200." }]
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [root]
                properties: { root: { $ref: "#/components/schemas/LineageNode", description: The earliest cause that can be read. } }
        default: { $ref: "#/components/responses/Error" }
  /topics/{topic}/groups:
    parameters: [{ $ref: "#/components/parameters/topic" }]
    get:
      operationId: listGroups
      summary: List consumer groups
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/ListConsumerGroupsResponse" } } } }
        default: { $ref: "#/components/responses/Error" }
  /topics/{topic}/groups/{group}/reset:
    parameters: [{ $ref: "#/components/parameters/topic" }, { $ref: "#/components/parameters/group" }]
    post:
      operationId: resetGroup
      summary: Move a consumer group that has no members
      requestBody:
        content:
          application/json:
            schema:
              type: object
              required: [to]
              properties:
                to: { type: string, description: "earliest, latest, an offset, a timestamp or a duration ago." }
                partition: { type: integer, description: "By default, all." }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/ResetConsumerGroupResponse" } } } }
        default: { $ref: "#/components/responses/Error" }
  /artifact:
    get:
      operationId: getArtifact
      summary: Download an artifact
      parameters: [{ name: name, in: query, required: true, schema: { type: string } }]
      responses: { "200": { $ref: "#/components/responses/Download" }, default: { $ref: "#/components/responses/Error" } }
  /statistics:
    get:
      operationId: getStatistics
      summary: Get the size, recent events and backlog of topics
      parameters:
        - { $ref: "#/components/parameters/window" }
        - { name: topic, in: query, schema: { type: array, items: { type: string } }, description: "By default, all." }
        - { name: class, in: query, schema: { type: string }, description: "Only topics of this class, such as jobs." }
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [topics]
                properties: { topics: { type: array, items: { $ref: "#/components/schemas/TopicStatistics" } } }
        default: { $ref: "#/components/responses/Error" }
  /activity:
    get:
      operationId: getActivity
      summary: Count events in 60 equal periods of a window
      parameters:
        - { $ref: "#/components/parameters/window" }
        - { name: topic, in: query, schema: { type: array, items: { type: string } }, description: At most 10. }
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [start_ms, step_ms, series]
                properties:
                  start_ms: { $ref: "#/components/schemas/Int64" }
                  step_ms: { $ref: "#/components/schemas/Int64" }
                  series:
                    type: array
                    items:
                      type: object
                      required: [topic, counts]
                      properties: { topic: { type: string }, counts: { type: array, items: { type: integer } } }
        default: { $ref: "#/components/responses/Error" }
  /circuits:
    get:
      operationId: listCircuits
      summary: List circuits with the rate and lag of their edges
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [circuits]
                properties: { circuits: { type: array, items: { $ref: "#/components/schemas/CircuitStatus" } } }
        default: { $ref: "#/components/responses/Error" }
  /circuits/{name}:
    parameters: [{ $ref: "#/components/parameters/name" }]
    post:
      operationId: changeCircuit
      summary: Pause or resume a circuit
      requestBody:
        content:
          application/json:
            schema:
              type: object
              required: [action]
              properties: { action: { enum: [pause, resume] }, edge: { type: string, description: "By default, all." } }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/CircuitChangeResponse" } } } }
        default: { $ref: "#/components/responses/Error" }
  /operators:
    get:
      operationId: listOperators
      summary: List operator processes and stops
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/ListOperatorsResponse" } } } }
        default: { $ref: "#/components/responses/Error" }
  /operator-versions:
    get:
      operationId: listOperatorVersions
      summary: List operator versions with their stage, figures and SLO
      parameters: [{ $ref: "#/components/parameters/window" }]
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [versions, require_approval]
                properties: { versions: { type: array, items: { $ref: "#/components/schemas/VersionReport" } }, require_approval: { type: boolean } }
        default: { $ref: "#/components/responses/Error" }
  /operators/{type}/stop:
    parameters: [{ $ref: "#/components/parameters/type" }]
    post:
      operationId: stopOperator
      summary: Stop an operator type
      description: After an emergency stop, only `silent` says that the hardware is off. Otherwise see `open`, `unchecked`, `unconfirmed` and `not_stored`.
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties: { now: { type: boolean, description: "Emergency stop: also interrupt pulses in progress." }, reason: { type: string } }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/StopStatus" } } } }
        default: { $ref: "#/components/responses/Error" }
  /operators/{type}/resume:
    parameters: [{ $ref: "#/components/parameters/type" }]
    post:
      operationId: resumeOperator
      summary: Lift a stop
      responses: { "200": { $ref: "#/components/responses/Done" }, default: { $ref: "#/components/responses/Error" } }
  /apps:
    get:
      operationId: listApps
      summary: List apps with their versions and canaries
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema: { type: object, required: [apps], properties: { apps: { type: array, items: { $ref: "#/components/schemas/AppReport" } } } }
        default: { $ref: "#/components/responses/Error" }
  /apps/{name}/replay:
    parameters: [{ $ref: "#/components/parameters/name" }]
    post:
      operationId: replayApp
      summary: Start the replays that a release of this version would run
      description: >-
        They run in the console, and store no verdict. If the console stops meanwhile, the same request continues them.
      requestBody:
        content:
          application/json:
            schema:
              type: object
              required: [version]
              properties:
                version: { type: string }
                sample: { type: string, description: "This and the next two are as in the release file." }
                baseline: { type: boolean }
                recorded: { type: array, items: { type: string } }
                retry: { type: boolean, description: "Discards the version's replays. Required if it was rolled back or replaced." }
      responses:
        "200":
          description: OK
          content: { application/json: { schema: { type: object, required: [replayed], properties: { replayed: { type: boolean, description: False if no retained job reaches a task that may run. } } } } }
        default: { $ref: "#/components/responses/Error" }
  /apps/{name}/findings:
    parameters: [{ $ref: "#/components/parameters/name" }]
    get:
      operationId: getAppFindings
      summary: Ask what a promotion would find in the newest replays of a version
      parameters: [{ name: version, in: query, required: true, schema: { type: string } }]
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [decision, jobs, findings]
                properties:
                  decision: { enum: [pass, inconclusive, fail] }
                  jobs: { type: integer }
                  findings: { type: array, items: { $ref: "#/components/schemas/Finding" } }
        default: { $ref: "#/components/responses/Error" }
  /apps/{name}/promote:
    parameters: [{ $ref: "#/components/parameters/name" }]
    post:
      operationId: promoteApp
      summary: Promote a version, or run it as a canary, on all queues of an app
      description: The newest replay of each queue is compared again. The rules, condition and score apply to all of them.
      requestBody:
        content:
          application/json:
            schema:
              type: object
              required: [version]
              properties:
                version: { type: string }
                queue: { type: array, items: { type: string }, description: The queues that must have a worker. A first release needs all that are not Python tasks. }
                hotfix: { type: string, description: "Why it is promoted without a replay, a canary or a drain." }
                without_replay: { type: array, items: { type: string }, description: The queues to release without evidence. }
                remove: { type: array, items: { type: string }, description: The queues that the new version may leave without a worker. }
                replaces: { type: string, description: "For the first release: the version that has served so far." }
                drain: { type: string, description: How long the replaced version may finish its pipelines. The default is 24h. }
                drain_grace: { type: string, description: How long their jobs may be without workers. The default is 30s. }
                accept: { type: array, items: { type: string }, description: The names of the findings to accept for this version. }
                override: { type: string, description: "NAME@VERSION of this version, to promote it whatever its verdict. Needs admin:operators." }
                rules: { type: string, description: "Comparison rules in TOML. Without them, every difference counts." }
                group: { type: string, description: The worker group of the original results. }
                condition:
                  type: string
                  description: A further requirement, such as `data.changed_rate < 0.01`. It waives only the findings that it limits.
                min_jobs: { $ref: "#/components/schemas/Int64", description: How many jobs must have succeeded in both versions. }
                score: { type: string, description: A CEL expression over `input` and `result` that scores each result. }
                score_by: { type: string, description: The input field that the score is broken down by. }
                not_worse_by: { type: string, description: The largest acceptable loss in the mean score. }
                lower_is_better: { type: boolean, description: Whether a lower score is better. }
                canary_percent: { type: string, description: Starts or changes a canary with this share of live jobs. 100 completes it. }
                max_extra_failures_percent: { type: string, description: How far the canary's failure rate may exceed the old version's. }
                max_latency_ratio: { type: string, description: How many times slower the canary may be. }
                canary_min_jobs: { type: string, description: The number of jobs from which these limits apply. }
                canary_grace: { type: string, description: How long the canary may be without workers. }
                canary_score: { type: string, description: "A CEL expression over the final `result`: a bool, or a number from 0 to 1." }
                canary_not_worse_by: { type: string, description: How much worse the canary's mean score may be. }
                canary_lower_is_better: { type: boolean }
                retry: { type: boolean, description: Starts a canary again that was rolled back. }
                canary_score_queue: { type: string, description: The queue whose jobs canary_score applies to. }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/AppRelease" } } } }
        default: { $ref: "#/components/responses/Error" }
  /apps/{name}/undo:
    parameters: [{ $ref: "#/components/parameters/name" }]
    post:
      operationId: undoApp
      summary: Undo the canary or promotion of a version on all queues of an app
      requestBody: { content: { application/json: { schema: { type: object, required: [version], properties: { version: { type: string } } } } } }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/AppRelease" } } } }
        default: { $ref: "#/components/responses/Error" }
  /replays:
    get:
      operationId: listReplays
      summary: List replays, promotions and canaries
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [replays, promotions, canaries]
                properties:
                  canaries: { type: array, items: { $ref: "#/components/schemas/CanaryStatus" }, description: "The last one of each version, oldest first." }
                  replays: { type: array, items: { $ref: "#/components/schemas/ReplayStatus" } }
                  promotions: { type: array, items: { $ref: "#/components/schemas/Promotion" }, description: Oldest first. }
        default: { $ref: "#/components/responses/Error" }
    post:
      operationId: startReplay
      summary: Run past jobs on another operator version
      requestBody:
        content:
          application/json:
            schema:
              type: object
              required: [source, operator]
              properties:
                source: { type: string, description: The jobs topic. }
                operator: { type: string, description: "TYPE@VERSION, ID@VERSION or APP@VERSION." }
                name: { type: string }
                from: { type: string, description: "An offset, a timestamp, or a duration ago such as 2h." }
                to: { type: string }
                filter: { type: string, description: A CEL expression over the job. }
                sample_percent: { type: string }
                limit_jobs: { $ref: "#/components/schemas/Int64" }
                rate: { type: string, description: Jobs per second. }
                baseline: { type: string, description: "The old version, to run the jobs on as well. The new version is tested against its noise." }
                allow_effects: { type: boolean }
      responses:
        "201":
          description: Created
          content:
            application/json: { schema: { type: object, required: [replay], properties: { replay: { $ref: "#/components/schemas/ReplayStatus" } } } }
        default: { $ref: "#/components/responses/Error" }
  /replays/{name}:
    parameters: [{ $ref: "#/components/parameters/name" }]
    get:
      operationId: getReplay
      summary: Get a replay, and the promotions on its queue
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [replay, promotions, canary]
                properties:
                  app: { type: [string, "null"], description: "The app of the replayed version, which only promoteApp releases." }
                  canary: { oneOf: [{ $ref: "#/components/schemas/CanaryStatus" }, { type: "null" }] }
                  verdict: { oneOf: [{ $ref: "#/components/schemas/StoredVerdict" }, { type: "null" }] }
                  replay: { $ref: "#/components/schemas/ReplayStatus" }
                  promotions: { type: array, items: { $ref: "#/components/schemas/Promotion" } }
        default: { $ref: "#/components/responses/Error" }
    post:
      operationId: changeReplay
      summary: Pause, resume, cancel or delete a replay and its baseline
      requestBody:
        content:
          application/json: { schema: { type: object, required: [action], properties: { action: { enum: [pause, resume, cancel, delete] } } } }
      responses: { "200": { $ref: "#/components/responses/Done" }, default: { $ref: "#/components/responses/Error" } }
  /replays/{name}/comparison:
    parameters: [{ $ref: "#/components/parameters/name" }]
    get:
      operationId: compareReplay
      summary: Compare a replay's results with the original ones
      parameters:
        - { name: rules, in: query, schema: { type: string }, description: "Comparison rules in TOML. Without them, every difference counts." }
        - { name: group, in: query, schema: { type: string }, description: The worker group of the original results. }
        - name: condition
          in: query
          schema: { type: string }
          description: A further requirement, such as `data.changed_rate < 0.01`. It waives only the findings that it limits.
        - name: min_jobs
          in: query
          schema: { $ref: "#/components/schemas/Int64" }
          description: How many jobs must have succeeded in both versions.
        - { name: score, in: query, schema: { type: string }, description: A CEL expression over `input` and `result` that scores each result. }
        - { name: score_by, in: query, schema: { type: string }, description: The input field that the score is broken down by. }
        - { name: not_worse_by, in: query, schema: { type: string }, description: The largest acceptable loss in the mean score. }
        - { name: lower_is_better, in: query, schema: { type: boolean }, description: Whether a lower score is better. }
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [summary, steps, old_versions, groups, blocked, findings]
                properties:
                  summary: { $ref: "#/components/schemas/Comparison" }
                  steps: { type: array, items: { $ref: "#/components/schemas/ReplayStep" }, description: Empty unless a pipeline was replayed. }
                  old_versions: { type: array, items: { type: string } }
                  groups: { type: array, items: { type: string }, description: The worker groups of the original results. }
                  blocked: { type: [string, "null"], description: Why these figures do not allow a promotion. }
                  findings: { type: array, items: { $ref: "#/components/schemas/Finding" } }
        default: { $ref: "#/components/responses/Error" }
  /replays/{name}/jobs/{partition}/{offset}:
    parameters: [{ $ref: "#/components/parameters/name" }, { $ref: "#/components/parameters/partition" }, { $ref: "#/components/parameters/offset" }]
    get:
      operationId: getReplayedJob
      summary: Get a job with its original and its new result
      parameters: [{ name: group, in: query, schema: { type: string }, description: The worker group of the original results. }]
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [position, input, old, new]
                properties:
                  position: { $ref: "#/components/schemas/Position" }
                  input: { oneOf: [{ $ref: "#/components/schemas/Event" }, { type: "null" }] }
                  old: { oneOf: [{ $ref: "#/components/schemas/Event" }, { type: "null" }] }
                  new: { oneOf: [{ $ref: "#/components/schemas/Event" }, { type: "null" }] }
                  finals:
                    type: array
                    description: For a pipeline replay, all final results. `old` and `new` repeat the first.
                    items:
                      type: object
                      required: [edge, old, new]
                      properties:
                        edge: { type: [string, "null"], description: The last edge before the result. }
                        old: { oneOf: [{ $ref: "#/components/schemas/Event" }, { type: "null" }] }
                        new: { oneOf: [{ $ref: "#/components/schemas/Event" }, { type: "null" }] }
        default: { $ref: "#/components/responses/Error" }
  /replays/{name}/promote:
    parameters: [{ $ref: "#/components/parameters/name" }]
    post:
      operationId: promoteReplay
      summary: Compare again, and promote the new version if the comparison passes
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties:
                retire: { type: array, items: { type: string }, description: The versions that get no more jobs. Optional for a canary. }
                accept: { type: array, items: { type: string }, description: The names of the findings to accept for this version. }
                override: { type: string, description: "NAME@VERSION of this version, to promote it whatever its verdict. Needs admin:operators." }
                rules: { type: string, description: "Comparison rules in TOML. Without them, every difference counts." }
                group: { type: string, description: The worker group of the original results. }
                condition:
                  type: string
                  description: A further requirement, such as `data.changed_rate < 0.01`. It waives only the findings that it limits.
                min_jobs: { $ref: "#/components/schemas/Int64", description: How many jobs must have succeeded in both versions. }
                score: { type: string, description: A CEL expression over `input` and `result` that scores each result. }
                score_by: { type: string, description: The input field that the score is broken down by. }
                not_worse_by: { type: string, description: The largest acceptable loss in the mean score. }
                lower_is_better: { type: boolean, description: Whether a lower score is better. }
                canary_percent: { type: string, description: Starts or changes a canary with this share of live jobs. 100 completes it. }
                max_extra_failures_percent: { type: string, description: How far the canary's failure rate may exceed the old version's. }
                max_latency_ratio: { type: string, description: How many times slower the canary may be. }
                canary_min_jobs: { type: string, description: The number of jobs from which these limits apply. }
                canary_grace: { type: string, description: How long the canary may be without workers. }
                canary_score: { type: string, description: "A CEL expression over the final `result`: a bool, or a number from 0 to 1." }
                canary_not_worse_by: { type: string, description: How much worse the canary's mean score may be. }
                canary_lower_is_better: { type: boolean }
                retry: { type: boolean, description: Starts a canary again that was rolled back. }
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/Promotion" } } } }
        default: { $ref: "#/components/responses/Error" }
  /replays/{name}/undo:
    parameters: [{ $ref: "#/components/parameters/name" }]
    post:
      operationId: undoPromotion
      summary: Undo the canary or the last promotion of the replay's operator on its queue
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/Promotion" } } } }
        default: { $ref: "#/components/responses/Error" }
  /policies:
    get:
      operationId: listPolicies
      summary: List policies and their bindings
      description: Verdicts are the events of the topic overseer.verdicts.
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/ListPoliciesResponse" } } } }
        default: { $ref: "#/components/responses/Error" }
  /cluster:
    get:
      operationId: getCluster
      summary: Get the nodes and their health
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/ClusterStatusResponse" } } } }
        default: { $ref: "#/components/responses/Error" }
  /tenants:
    get:
      operationId: listTenants
      summary: Get quotas and their use
      parameters: [{ name: all, in: query, schema: { type: boolean }, description: "Every tenant, which needs admin:cluster." }]
      responses:
        "200": { description: OK, content: { application/json: { schema: { $ref: "#/components/schemas/ListTenantsResponse" } } } }
        default: { $ref: "#/components/responses/Error" }
  /session:
    get:
      operationId: getSession
      summary: Get the token's tenant and permissions
      responses:
        "200":
          description: OK
          content:
            application/json:
              schema:
                type: object
                required: [cluster, subject, caller]
                properties: { cluster: { type: string }, subject: { type: string }, caller: { $ref: "#/components/schemas/Caller" } }
        default: { $ref: "#/components/responses/Error" }
    post:
      operationId: signIn
      summary: Store a token in a cookie
      security: []
      requestBody:
        content:
          application/json:
            schema:
              type: object
              properties: { token: { type: string }, code: { type: string, description: "From a login link, instead of a token." } }
      responses: { "204": { description: No content }, default: { $ref: "#/components/responses/Error" } }
    delete:
      operationId: signOut
      summary: Delete the cookie
      security: []
      responses: { "204": { description: No content }, default: { $ref: "#/components/responses/Error" } }
components:
  securitySchemes: { bearer: { type: http, scheme: bearer, bearerFormat: JWT } }
  parameters:
    pipeline: { name: pipeline, in: query, schema: { type: boolean }, description: "By default, a job that has handed over has the state and result of its pipeline's last job. With false, it has its own." }
    topic: { name: topic, in: path, required: true, schema: { type: string } }
    partition: { name: partition, in: path, required: true, schema: { type: integer } }
    offset: { name: offset, in: path, required: true, schema: { $ref: "#/components/schemas/Int64" } }
    name: { name: name, in: path, required: true, schema: { type: string } }
    group: { name: group, in: path, required: true, schema: { type: string } }
    type: { name: type, in: path, required: true, schema: { type: string } }
    window: { name: window, in: query, schema: { type: string }, description: "A duration that ends now, such as 1h. The default is 15m." }
    wait: { name: wait, in: query, schema: { type: string }, description: "Wait this long for the job to end, such as 30s. The limit is 5m." }
    cursor: { name: cursor, in: query, schema: { type: string }, description: From the previous page. }
    key: { name: key, in: query, schema: { type: string }, description: Events with the same key go to the same partition. }
    schema: { name: schema, in: query, schema: { type: string } }
    header: { name: header, in: query, schema: { type: array, items: { type: string } }, description: NAME=VALUE; may be repeated. }
  requestBodies:
    Payload:
      description: The payload, stored as it is. The limit is 1 MiB or the topic's own, or 64 MiB on a queue with large payloads.
      content: { application/octet-stream: { schema: { type: string, format: binary } } }
  responses:
    Done: { description: OK, content: { application/json: { schema: { type: object } } } }
    Download: { description: The bytes, content: { application/octet-stream: { schema: { type: string, format: binary } } } }
    Error:
      description: An error
      content:
        application/json: { schema: { type: object, required: [code, message], properties: { code: { type: string }, message: { type: string } } } }
  schemas:
    Int64: { type: string, pattern: "^-?[0-9]+$", description: A 64-bit integer. }
    Position: { type: string, description: TOPIC/PARTITION/OFFSET }
    EventSummary:
      type: object
      description: An event. In a list, it has only the start of its payload.
      required: [position, partition, offset, time_ms, schema, outcome, payload_size]
      properties:
        position: { $ref: "#/components/schemas/Position" }
        partition: { type: integer }
        offset: { $ref: "#/components/schemas/Int64" }
        time_ms: { $ref: "#/components/schemas/Int64" }
        schema: { type: string }
        outcome: { type: [string, "null"], description: "For a result: succeeded, failed, cancelled, expired or dead-lettered." }
        payload_size: { type: [integer, "null"], description: Null with payload_artifact. }
        tombstone: { type: boolean, description: "Present if the payload is null, which in a compacted topic deletes the key." }
        payload: { type: string }
        payload_artifact: { type: string, description: "Instead of payload, if that is large and was not loaded. getPayload downloads it." }
        payload_base64: { type: string, description: "Instead of payload, if that is not UTF-8." }
        key: { type: string }
        key_base64: { type: string, description: "Instead of key, if that is not UTF-8." }
    Event:
      allOf:
        - { $ref: "#/components/schemas/EventSummary" }
        - type: object
          required: [id, headers, artifacts, cause, error]
          properties:
            id: { type: string }
            headers: { type: object, additionalProperties: { type: string } }
            artifacts: { type: array, items: { type: string } }
            cause: { oneOf: [{ $ref: "#/components/schemas/Cause" }, { type: "null" }] }
            error: { type: [string, "null"], description: "For a result: why the job failed." }
    Job:
      type: object
      description: A job. What the token may not read is null or absent, and a warning says so.
      required: [position, state, ended]
      properties:
        position: { $ref: "#/components/schemas/Position" }
        state: { type: string, description: "An outcome or state as in the filter of a listing; or ending, gone or unknown." }
        ended: { type: boolean, description: "There is nothing left to wait for, although the state may be unknown." }
        duplicate: { type: boolean, description: "On submission: the queue already had a job with this id." }
        status: { $ref: "#/components/schemas/JobDescription" }
        input: { oneOf: [{ $ref: "#/components/schemas/Event" }, { type: "null" }] }
        result: { oneOf: [{ $ref: "#/components/schemas/Event" }, { type: "null" }] }
        retried_as: { type: [string, "null"], description: The position of its latest retry. }
        retry_of: { type: [string, "null"], description: The position of the run that it retries. }
        run_us: { oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }], description: How long its last attempt ran. }
        pipeline: { oneOf: [{ $ref: "#/components/schemas/PipelineSummary" }, { type: "null" }], description: "Null unless it has handed over." }
        handover: { oneOf: [{ $ref: "#/components/schemas/Event" }, { type: "null" }], description: "The job's own result, if that refers to the next job." }
        step_of: { oneOf: [{ $ref: "#/components/schemas/JobRow" }, { type: "null" }], description: "For a later job of a pipeline or a member of a join, the job that started its pipeline." }
        answer_schema: { description: "For a question, the JSON Schema that its answer must fit. Otherwise null." }
        answered_by: { type: [string, "null"], description: "For a question, the subject of the token that answered it." }
        dropped: { type: boolean, description: "It was dead-lettered, and its dead letter was dropped, so it cannot be retried." }
        joined:
          type: [object, "null"]
          description: For the follow-up of a join, the jobs that it waits for. Only the first 200 are listed.
          required: [count, jobs]
          properties: { count: { type: integer }, jobs: { type: array, items: { $ref: "#/components/schemas/Position" } } }
    JobEvents:
      type: object
      description: The name of each server-sent event, with the schema of its data.
      properties:
        job: { $ref: "#/components/schemas/OfJob", description: "The pipeline has reached this job, which may still be waiting." }
        log:
          allOf:
            - { $ref: "#/components/schemas/OfAttempt" }
            - type: object
              required: [text, full]
              properties:
                text: { type: string, description: Continues the attempt's log. }
                full: { type: boolean, description: "The log has reached its limit, and later output is dropped." }
        progress: { allOf: [{ $ref: "#/components/schemas/OfAttempt" }, { $ref: "#/components/schemas/Progress" }] }
        item: { allOf: [{ $ref: "#/components/schemas/OfJob" }, { type: object, required: [item], properties: { item: { description: Any JSON value. } } }] }
        restart: { $ref: "#/components/schemas/OfJob", description: Discard this job's items. Its next item is the first. }
        end:
          allOf:
            - { $ref: "#/components/schemas/OfJob" }
            - type: object
              required: [state, result]
              properties:
                state: { type: string, description: As that of a job. }
                result: { oneOf: [{ $ref: "#/components/schemas/Event" }, { type: "null" }] }
        failure:
          type: object
          description: "The stream cannot continue, for example because the token has expired. The job is not affected."
          required: [code, message]
          properties: { code: { type: string }, message: { type: string } }
    OfJob: { type: object, required: [job], properties: { job: { $ref: "#/components/schemas/Position" } } }
    OfAttempt:
      type: object
      required: [job, group, attempt, worker, time_ms]
      properties:
        job: { $ref: "#/components/schemas/Position" }
        group: { type: string }
        attempt: { type: integer }
        worker: { type: string }
        time_ms: { $ref: "#/components/schemas/Int64" }
    RecordedSteps:
      type: object
      required: [calls, checkpoint, has_values]
      properties:
        calls: { type: array, items: { $ref: "#/components/schemas/RecordedStep" }, description: "By attempt, and then in the order of the calls." }
        checkpoint: { oneOf: [{ $ref: "#/components/schemas/RecordedStep" }, { type: "null" }] }
        has_values: { type: boolean, description: "False if value_size is 0, or the token may read only the queue's results." }
    RecordedStep:
      type: object
      description: One call of a function that the job has recorded, or a checkpoint. A replay_safe step is listed once it has ended.
      required: [name, state, replay_safe, group, attempt, worker, time_ms, run_us, arguments, value, error]
      properties:
        name: { type: string }
        state: { enum: [returned, raised, running, interrupted, reused, checkpoint], description: A reused result comes from the run that this job retries. }
        replay_safe: { type: boolean }
        group: { type: string }
        attempt: { type: integer }
        worker: { type: string }
        time_ms: { $ref: "#/components/schemas/Int64", description: When it started. }
        run_us: { oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }] }
        arguments: { oneOf: [{ $ref: "#/components/schemas/StepValue" }, { type: "null" }] }
        value: { oneOf: [{ $ref: "#/components/schemas/StepValue" }, { type: "null" }], description: "The result, the failure or the checkpoint." }
        error: { type: [string, "null"], description: The message of the failure. }
    StepValue:
      type: object
      required: [headers, payload_size]
      properties:
        headers: { type: object, additionalProperties: { type: string } }
        payload: { type: string, description: Its first value_size bytes. }
        payload_base64: { type: string, description: "Instead of payload, if that is not UTF-8." }
        payload_artifact: { type: string, description: "Instead of payload, the artifact that holds a large one." }
        payload_size: { type: [integer, "null"] }
    RerunSteps:
      enum: [safe, all, none]
      description: "For a retry: which finished recorded steps run again. By default, the replay_safe ones. None also restores the checkpoint."
    JobRow:
      type: object
      required: [position, state, id, time_ms, ended_ms, attempt, worker, progress, error]
      properties:
        position: { $ref: "#/components/schemas/Position" }
        state: { type: string }
        id: { type: [string, "null"] }
        key: { type: string }
        key_base64: { type: string, description: "Instead of key, if that is not UTF-8." }
        time_ms: { $ref: "#/components/schemas/Int64" }
        ended_ms: { oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }] }
        attempt: { type: integer }
        worker: { type: [string, "null"] }
        progress: { oneOf: [{ $ref: "#/components/schemas/Progress" }, { type: "null" }] }
        error: { type: [string, "null"] }
        retried_as: { type: [string, "null"], description: The position of its latest retry. }
        retry_of: { type: [string, "null"], description: The position of the run that it retries. }
        run_us: { oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }], description: How long its last attempt ran. }
        input: { oneOf: [{ $ref: "#/components/schemas/EventSummary" }, { type: "null" }] }
        result: { oneOf: [{ $ref: "#/components/schemas/EventSummary" }, { type: "null" }] }
        pipeline: { oneOf: [{ $ref: "#/components/schemas/PipelineSummary" }, { type: "null" }], description: "If the job has handed over. Its state, ended_ms and error are then those of the last job, and it has no result." }
    PipelineSummary:
      type: object
      description: The last job of a pipeline.
      required: [state, reason, step_count, last_step]
      properties:
        state: { enum: [open, succeeded, failed, cancelled, unknown] }
        reason: { type: [string, "null"], description: Why the state is unknown. }
        step_count: { type: integer }
        last_step: { oneOf: [{ $ref: "#/components/schemas/Step" }, { type: "null" }] }
    Step:
      type: object
      description: The latest run of one job of a pipeline.
      required: [position, state, handover, retried, shared, members, time_ms, ended_ms, run_us, version, error]
      properties:
        position: { $ref: "#/components/schemas/Position" }
        state: { type: string }
        handover: { type: boolean, description: Its result refers to the next job. }
        retried: { type: boolean }
        shared: { type: boolean, description: "Other callers may wait for it, so cancelling the pipeline spares it." }
        members: { type: [integer, "null"], description: "For the follow-up of a join, the number of its jobs." }
        time_ms: { oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }] }
        ended_ms: { oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }] }
        run_us: { oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }] }
        version: { type: [string, "null"] }
        error: { type: [string, "null"] }
    Timeline:
      type: object
      required: [rows, partial]
      properties:
        rows:
          type: array
          description: The members of a join come after its follow-up, one level deeper.
          items:
            type: object
            required: [step, depth, continues]
            properties:
              step: { $ref: "#/components/schemas/Step" }
              depth: { type: integer }
              continues: { type: boolean, description: An earlier job at this depth has handed over to it. }
        partial: { type: boolean, description: "Jobs are left out, such as those beyond 100 of a chain or 20 members of a join." }
    ChangedSteps: { type: object, required: [changed], properties: { changed: { type: integer } } }
    AppReport:
      type: object
      description: The output of `arqon app status --json`, whose integers are numbers. These are its main members.
      required: [name, live, canary, unserved, canaries, versions, verdicts]
      properties:
        name: { type: string }
        live: { type: [string, "null"] }
        canary: { type: [string, "null"] }
        unserved: { type: array, items: { type: string }, description: The queues without a worker. }
        canaries: { type: array, items: { $ref: "#/components/schemas/CanaryStatus" } }
        verdicts: { type: array, items: { $ref: "#/components/schemas/StoredVerdict" }, description: Also of the versions that are not listed. }
        versions:
          type: array
          items:
            type: object
            required: [version, verdict, phase, summary, since_ms, replaces, rolled_back, can_stop, queues]
            properties:
              version: { type: string }
              verdict: { oneOf: [{ $ref: "#/components/schemas/StoredVerdict" }, { type: "null" }] }
              phase: { enum: [live, canary, draining, retired, not promoted] }
              summary: { type: string }
              since_ms: { type: [integer, "null"] }
              replaces: { type: [string, "null"] }
              rolled_back: { type: boolean }
              can_stop: { type: [boolean, "null"], description: Whether its workers can stop. Null if that is unknown. }
              queues:
                type: array
                items:
                  type: object
                  required: [topic, workers, pinned_jobs, running_jobs, replay]
                  properties:
                    topic: { type: string }
                    workers: { type: integer }
                    pinned_jobs: { type: [integer, "null"] }
                    running_jobs: { type: [integer, "null"] }
                    replay: { type: [string, "null"] }
    StoredVerdict:
      type: object
      description: The last verdict on a version. Only a release that passes or an override ends a refusal whose source is not a promotion.
      required: [version, outcome, source, reason, accepted, jobs, by, time_ms]
      properties:
        version: { type: string }
        outcome: { enum: [passed, refused, hotfix, overridden] }
        source: { enum: [release, promotion, undo] }
        reason: { type: [string, "null"] }
        accepted: { type: array, items: { type: string } }
        jobs: { type: integer }
        by: { type: string }
        time_ms: { type: integer }
    Finding:
      type: object
      required: [kind, decision, task, name, message, state]
      properties:
        kind: { type: string }
        decision: { enum: [pass, inconclusive, fail] }
        task: { type: string }
        name: { type: [string, "null"], description: What accepts it. Null if it cannot be accepted. }
        message: { type: string }
        state: { enum: [open, accepted, waived] }
    AppRelease:
      allOf:
        - { $ref: "#/components/schemas/AppReport" }
        - { type: object, required: [changed, message], properties: { changed: { type: boolean }, message: { type: string } } }
    Selection:
      type: object
      properties:
        state:
          type: array
          items: { type: string }
          description: Any of open, scheduled, waiting, running, retrying, done; or any of succeeded, failed, cancelled, expired, dead.
        id: { type: string, description: The id that the job was submitted with. }
        key: { type: string }
        worker: { type: string, description: "The worker that runs the job; with an outcome, the operator in its result." }
        since: { type: string, description: "A timestamp (RFC 3339 or Unix milliseconds), or a duration ago such as 2h." }
        until: { type: string, description: As since. }
        where: { type: string, description: A CEL expression over `event` and its JSON payload `data`. }
        pipeline: { type: boolean, description: "By default, state applies to a pipeline's last job, its failed jobs are retried, and its unfinished ones are cancelled. False looks only at the jobs themselves. True also cancels the members of a selected follow-up." }
        reason: { type: string, description: For a cancellation. }
        refire: { type: boolean, description: Also retry the jobs of an exclusive queue that may have fired. }
        rerun_steps: { $ref: "#/components/schemas/RerunSteps" }
        confirm: { type: boolean, description: "Without it, the jobs are only counted." }
    Selected:
      type: object
      required: [matched, changed, until]
      properties:
        matched: { type: integer }
        may_have_fired: { type: integer, description: "For a retry. Without refire, these jobs are not in matched." }
        changed: { type: integer }
        until: { $ref: "#/components/schemas/Int64", description: "Send it with confirm, to exclude jobs submitted since the count." }
    LineageNode:
      type: object
      required: [position, time_ms, schema, payload_size, outcome, cause, parent, requested, effects]
      properties:
        position: { $ref: "#/components/schemas/Position" }
        time_ms: { $ref: "#/components/schemas/Int64" }
        schema: { type: string }
        payload_size: { type: [integer, "null"], description: Null for a large payload that was not read. }
        outcome: { type: [string, "null"] }
        cause: { oneOf: [{ $ref: "#/components/schemas/Cause" }, { type: "null" }] }
        parent:
          oneOf: [{ $ref: "#/components/schemas/Position" }, { type: "null" }]
          description: The job whose handler submitted this one.
        requested: { type: boolean }
        effects: { type: array, items: { $ref: "#/components/schemas/LineageNode" } }
    TopicStatistics:
      type: object
      required: [topic, events, size, recent_events, unavailable_partitions, refuses]
      properties:
        topic: { type: string }
        events: { $ref: "#/components/schemas/Int64", description: Retained. }
        size: { $ref: "#/components/schemas/Int64", description: Bytes in one replica. }
        recent_events:
          oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }]
          description: In the window. Null if the topic cannot be read.
        unavailable_partitions: { type: integer, description: The figures lack these. }
        refuses: { type: [string, "null"], description: Why it rejects writes. }
        queue:
          type: object
          required: [has_questions, ready, running, scheduled, paused, dead_letters]
          properties:
            has_questions: { type: boolean, description: "Its jobs are questions, so it has no workers or groups." }
            ready: { $ref: "#/components/schemas/Int64", description: Of the group that is furthest behind. }
            submitted:
              oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }]
              description: Jobs in the window. Null if there are too many to count; recent_events is an upper bound.
            running: { $ref: "#/components/schemas/Int64" }
            scheduled: { $ref: "#/components/schemas/Int64" }
            paused: { type: array, items: { type: string }, description: Paused groups. The empty name means all. }
            open_pulses: { type: [integer, "null"], description: Null unless the queue is exclusive and has a leader. }
            dead_letters: { oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }] }
    VersionReport:
      type: object
      required: [record, workers, jobs, errors, latency_p50_us, latency_p99_us, slo_state, final_slo_state, outcomes]
      properties:
        record: { $ref: "#/components/schemas/OperatorVersion" }
        workers: { type: integer }
        jobs: { type: integer }
        errors: { type: integer }
        latency_p50_us: { oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }] }
        latency_p99_us: { oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }] }
        slo_state: { enum: [none, no_jobs, met, violated], description: By the version's own task. }
        final_slo_state: { enum: [none, no_jobs, met, unknown, violated], description: By the final outcomes. }
        outcomes:
          type: object
          description: How the jobs ended, counting the jobs that they handed over to.
          required: [succeeded, failed, open, unknown]
          properties:
            succeeded: { type: integer }
            failed: { type: integer }
            open: { type: integer }
            unknown: { type: integer }
    ReplayStatus:
      type: object
      required: [name, id, phase, operator, spec, created_ms, ended_ms, jobs, job_count, completion, waiting]
      properties:
        name: { type: string }
        id: { type: string }
        phase: { enum: [running, paused, done, cancelled] }
        operator: { type: string }
        spec: { $ref: "#/components/schemas/ReplaySpec" }
        created_ms: { $ref: "#/components/schemas/Int64" }
        ended_ms: { oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }] }
        jobs: { oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }], description: Delivered. }
        job_count: { oneOf: [{ $ref: "#/components/schemas/Int64" }, { type: "null" }], description: "With a filter or sample, an upper bound." }
        completion: { type: [number, "null"], description: From 0 to 1. }
        waiting: { type: [string, "null"], description: Why no worker takes its jobs. }
    ReplayStep:
      type: object
      required: [topic, action, jobs, diverged]
      properties:
        topic: { type: string }
        action: { type: string }
        jobs: { type: integer, description: The jobs in which a worker ran this queue's task. }
        diverged: { type: integer, description: "The jobs whose final results differ, and which first diverged here." }
    Comparison:
      type: object
      description: The summary of `arqon replay diff --json`, whose integers are numbers. These are its main members.
      required: [verdict, counts, worst, changed_content, paths, paths_left_out, noise, distributions]
      properties:
        verdict: { $ref: "#/components/schemas/ReplayVerdict" }
        score: { $ref: "#/components/schemas/Score" }
        worst_group:
          type: [object, "null"]
          required: [field, value, path, jobs, message]
          properties: { field: { type: string }, value: { type: string }, path: { type: string }, jobs: { type: integer }, message: { type: string } }
        new_errors:
          type: array
          items:
            type: object
            required: [kind, jobs, example]
            properties:
              kind: { type: string }
              jobs: { type: integer }
              example: { type: object, required: [partition, offset], properties: { partition: { type: integer }, offset: { type: integer } } }
        run_time:
          type: [object, "null"]
          required: [jobs, old_median_ms, new_median_ms, old_p95_ms, new_p95_ms, ratio]
          properties:
            jobs: { type: integer }
            old_median_ms: { type: [number, "null"] }
            new_median_ms: { type: number }
            old_p95_ms: { type: [number, "null"] }
            new_p95_ms: { type: number }
            ratio: { type: [number, "null"] }
        counts:
          type: object
          required: [jobs, equal, unchecked, changed, newly_failing, newly_fixed, both_failed, missing, only_new, only_new_failing, undecided, skipped, unreadable, unjudged]
          properties:
            jobs: { type: integer }
            equal: { type: integer }
            unchecked: { type: integer }
            changed: { type: integer }
            newly_failing: { type: integer }
            newly_fixed: { type: integer }
            both_failed: { type: integer }
            missing: { type: integer }
            only_new: { type: integer }
            only_new_failing: { type: integer }
            undecided: { type: integer }
            skipped: { type: integer }
            unreadable: { type: integer }
            unjudged: { type: integer }
        worst:
          type: array
          items: { $ref: "#/components/schemas/JobDifference" }
          description: Worst first; at most 10 for each class and measure.
        changed_content: { type: array, items: { $ref: "#/components/schemas/JobDifference" }, description: At most 10 jobs in which a label or other content changed. }
        paths: { type: array, items: { $ref: "#/components/schemas/PathDifference" } }
        paths_left_out: { type: integer }
        noise:
          type: object
          required: [jobs, jobs_excused, paths]
          properties:
            jobs: { type: integer }
            jobs_excused: { type: integer }
            paths: { type: array, items: { type: object, required: [path, jobs], properties: { path: { type: string }, jobs: { type: integer } } } }
        distributions:
          type: array
          items:
            type: object
            required: [schema, path, measure, jobs, changed, p50, p99, max, histogram]
            properties:
              schema: { type: string }
              path: { type: string }
              measure: { type: string }
              jobs: { type: integer }
              changed: { type: integer }
              p50: { type: number }
              p99: { type: number }
              max: { type: number }
              histogram:
                type: array
                items:
                  type: object
                  required: [from, to, jobs, changed]
                  properties: { from: { type: number }, to: { type: number }, jobs: { type: integer }, changed: { type: integer } }
    ReplayVerdict:
      type: object
      required: [decision, reasons, could_have_missed, paths]
      properties:
        decision: { enum: [pass, inconclusive, fail] }
        reasons: { type: array, items: { type: object, required: [kind, message], properties: { kind: { type: string }, message: { type: string } } } }
        could_have_missed: { type: [string, "null"], description: A sentence on what the sample cannot show. }
        paths:
          type: array
          description: The paths that vary in the baseline.
          items:
            type: object
            required: [schema, path, status, message, baseline_changed, new_changed]
            properties:
              schema: { type: string }
              path: { type: string }
              status: { enum: [pass, ignored, scored, inconclusive, unjudgeable, fail] }
              message: { type: string }
              baseline_changed: { type: integer }
              new_changed: { type: integer }
    Score:
      type: object
      required: [scorer, by, lower_is_better, overall, better, worse, unjudged, errors, worst, groups]
      properties:
        scorer: { type: string }
        by: { type: [string, "null"] }
        lower_is_better: { type: boolean }
        overall: { oneOf: [{ $ref: "#/components/schemas/ScoreEstimate" }, { type: "null" }] }
        groups: { type: array, items: { $ref: "#/components/schemas/ScoreEstimate" } }
        better: { type: integer }
        worse: { type: integer }
        unjudged: { type: integer }
        errors: { type: array, items: { type: string } }
        worst:
          type: array
          items:
            type: object
            required: [job, input, old_score, new_score]
            properties:
              job: { type: object, required: [partition, offset], properties: { partition: { type: integer }, offset: { type: integer } } }
              input: { type: string }
              old_score: { type: number }
              new_score: { type: number }
    ScoreEstimate:
      type: object
      required: [jobs, old_mean, new_mean, difference, low, high]
      properties:
        value: { type: string, description: The value of `score_by` in this group. }
        jobs: { type: integer }
        old_mean: { type: number }
        new_mean: { type: number }
        difference: { type: number, description: New minus old. Its 95% confidence interval is from `low` to `high`. }
        low: { type: number }
        high: { type: number }
    CanaryStatus:
      type: object
      description: The `canary` of `arqon replay status --json`, whose integers are numbers. These are its main members.
      required: [topic, operator, replay, retires, old_versions, phase, share, reason, time_ms, ended_ms, limits, score, objection, skipped_results, old, new]
      properties:
        replay: { type: string, description: "The id of its evidence, if any." }
        app: { type: [string, "null"], description: Only in listReplays. }
        topic: { type: string }
        operator: { type: string }
        retires: { type: array, items: { type: string } }
        old_versions: { type: array, items: { type: string }, description: The versions that it is compared with. }
        phase: { enum: [running, completed, rolled_back, undone] }
        share: { type: number, description: From 0 to 1. }
        reason: { type: [string, "null"], description: Why it was rolled back. }
        time_ms: { type: integer }
        ended_ms: { type: integer }
        limits:
          type: object
          required: [max_extra_failures, max_latency_ratio, min_jobs, grace_ms]
          properties:
            max_extra_failures: { type: number }
            max_latency_ratio: { type: number }
            min_jobs: { type: integer }
            grace_ms: { type: integer }
        score:
          type: [object, "null"]
          required: [expression, lower_is_better, not_worse_by]
          properties: { expression: { type: string }, lower_is_better: { type: boolean }, not_worse_by: { type: number } }
        objection: { type: [string, "null"], description: Why it cannot be raised or completed now. }
        skipped_results: { type: integer, description: Left out of the outcomes under load. }
        old: { $ref: "#/components/schemas/CanaryVersion" }
        new: { $ref: "#/components/schemas/CanaryVersion" }
    CanaryVersion:
      type: object
      required: [jobs, failures, p90_ms, outcomes]
      properties:
        jobs: { type: integer, description: First attempts on this queue. }
        failures: { type: integer }
        p90_ms: { type: [number, "null"] }
        outcomes:
          type: [object, "null"]
          description: How the pipelines of its jobs have ended.
          required: [succeeded, failed, open, unknown, handovers, mean_score]
          properties:
            succeeded: { type: integer }
            failed: { type: integer }
            open: { type: integer }
            unknown: { type: integer }
            handovers: { type: integer }
            mean_score: { type: [number, "null"] }
    PathDifference:
      type: object
      required: [schema, path, jobs]
      properties: { schema: { type: string }, path: { type: string }, jobs: { type: integer }, worst: { $ref: "#/components/schemas/JobDifference" } }
    JobDifference:
      type: object
      required: [reference, id, input, kind, path, measure, value, old, new, note, failure, changed_paths]
      properties:
        reference: { type: [string, "null"], description: TOPIC/PARTITION/OFFSET }
        id: { type: [string, "null"] }
        input: { type: [string, "null"] }
        kind: { enum: [equal, both_failed, changed, newly_failing, newly_fixed, missing, only_new] }
        path: { type: [string, "null"] }
        measure: { type: [string, "null"] }
        value: { type: [number, "null"] }
        old: { type: [string, "null"] }
        new: { type: [string, "null"] }
        note: { type: [string, "null"] }
        failure: { type: [string, "null"] }
        changed_paths: { type: integer }
        calls:
          type: array
          description: The first 10 calls that differ, each with all its arguments.
          items:
            type: object
            required: [target, kind, arguments]
            properties:
              target: { type: string }
              kind: { enum: [changed, missing, extra] }
              arguments:
                type: array
                items:
                  type: object
                  required: [name, old, new]
                  properties: { name: { type: string }, old: { type: [string, "null"] }, new: { type: [string, "null"] } }
        diverged_at: { type: [string, "null"], description: "In a pipeline, the topic of the first job whose output changed." }
