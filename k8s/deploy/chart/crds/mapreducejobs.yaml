# The resource MapReduceJob, as `gristmill k8s crd` prints it.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: mapreducejobs.gristmill.dev
spec:
  group: gristmill.dev
  names:
    categories:
    - all
    kind: MapReduceJob
    plural: mapreducejobs
    shortNames:
    - mrj
    singular: mapreducejob
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.progress
      name: Progress
      type: string
    - jsonPath: .spec.output
      name: Output
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.jobId
      name: Job
      priority: 1
      type: string
    - jsonPath: .status.message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          A MapReduce job of the Gristmill cluster in this namespace. Deleting it cancels
          the job.
        properties:
          spec:
            description: The app, inputs, output and options of the job.
            properties:
              activeDeadlineSeconds:
                description: >-
                  Time limit of the job, in seconds after its startTime. A job that exceeds it is
                  cancelled and counts as failed.
                format: int64
                maximum: 31536000
                minimum: 1
                type: integer
              allowEmpty:
                description: Write the result even if it replaces rows and the input is empty, or if every record is skipped.
                type: boolean
              app:
                description: The app to run. Set either name or pushed.
                properties:
                  arguments:
                    description: "Arguments of the app, as on the command line: \"--key\", \"1-10\"."
                    items:
                      maxLength: 16384
                      type: string
                    maxItems: 256
                    type: array
                  name:
                    description: A built-in app, as in `gristmill submit NAME`.
                    maxLength: 64
                    minLength: 1
                    type: string
                  pushed:
                    description: >-
                      A pushed app, as NAME@VERSION, or NAME for the newest version when the job is
                      submitted.
                    maxLength: 75
                    pattern: ^[A-Za-z][A-Za-z0-9_.-]{0,63}(@[1-9][0-9]{0,9})?$
                    type: string
                type: object
                x-kubernetes-validations:
                - message: set either app.name for a built-in app, or app.pushed for a pushed one
                  rule: has(self.name) != has(self.pushed)
              compress:
                description: "Compression of the output files. Default: none."
                enum:
                - gzip
                - zstd
                type: string
              encoding:
                description: "Encoding of text inputs that do not begin with a byte order mark, such as latin-1. Default: UTF-8."
                maxLength: 64
                minLength: 1
                type: string
              format:
                description: "How inputs are split into records: lines, csv, json, xml:NAME, nul, whole, fixed:N, or delimiter:STRING. Default: the app's choice."
                maxLength: 64
                pattern: ^(lines|nul|whole|jsonl?|csv(:.+)?|xml:.+|fixed:[1-9][0-9]{0,9}|delimiter:.+)$
                type: string
              inputNames:
                description: For an app with steps that has several inputs, the name of the input that each of `inputs` belongs to.
                items:
                  maxLength: 64
                  minLength: 1
                  type: string
                maxItems: 1000
                type: array
              inputs:
                description: |-
                  Names or globs of objects in the cluster's store. A name that ends in '/' selects all objects below it, except those with a
                  component that begins with '_' or '.'.
                items:
                  maxLength: 1024
                  minLength: 1
                  type: string
                maxItems: 1000
                minItems: 1
                type: array
              labels:
                additionalProperties:
                  maxLength: 255
                  type: string
                description: Labels of the job, for your own use.
                maxProperties: 32
                type: object
                x-kubernetes-validations:
                - message: label keys must have 1 to 63 characters
                  rule: self.all(key, size(key) >= 1 && size(key) <= 63)
              mapTaskBytes:
                description: "Bytes of input for each map task, 64 KiB to 16 GiB. Default: depends on the size of the input."
                format: int64
                maximum: 17179869184
                minimum: 65536
                type: integer
              maxAttempts:
                description: "Number of attempts at a task before the job fails. Default: 4."
                format: int32
                maximum: 16
                minimum: 1
                type: integer
              noBackups:
                description: Start no second attempts at tasks that take much longer than others.
                type: boolean
              output:
                description: Name of the output folder in the cluster's store.
                maxLength: 1024
                minLength: 1
                type: string
                x-kubernetes-validations:
                - message: "the output is a folder in the cluster's store: write its name without a leading '/', as in out/words"
                  rule: "!self.startsWith('/')"
                - message: no component of the output's name may be empty, '.' or '..'
                  rule: "!self.matches('(^|/)[.]{1,2}(/|$)') && !self.contains('//')"
              overwrite:
                description: Replace an existing output of this name when the job completes.
                type: boolean
              phase:
                description: "The only phase to run. Default: both."
                enum:
                - map
                - reduce
                type: string
              priority:
                description: Jobs of one user run in the order of their priority, highest first.
                format: int32
                maximum: 100
                minimum: -100
                type: integer
              reducers:
                description: "Number of reduce tasks, and so of parts of the output. Default: one for each 128 MiB of input."
                format: int32
                maximum: 10000
                minimum: 1
                type: integer
              requires:
                description: Capabilities that a worker must have to run the job's tasks. Pools define them.
                items:
                  maxLength: 64
                  minLength: 1
                  type: string
                maxItems: 16
                type: array
              skipBadRecords:
                description: >-
                  Number of bad records that the whole job may skip. They are saved in the folder
                  _bad of the output.
                format: int32
                maximum: 100000
                minimum: 0
                type: integer
              suspend:
                description: |-
                  Do not run the job. A running job is cancelled, and its work is lost. When this becomes false, the job is submitted again, with a
                  new deadline. Has no effect on a job that has ended.
                type: boolean
              ttlSecondsAfterFinished:
                description: "Delete this object so many seconds after the job has ended. The output stays. Default: the object is kept."
                format: int64
                maximum: 31536000
                minimum: 0
                type: integer
            required:
            - app
            - inputs
            - output
            type: object
            x-kubernetes-validations:
            - message: only suspend, activeDeadlineSeconds and ttlSecondsAfterFinished can be changed; apply a different job under another name
              rule: >-
                self.app == oldSelf.app && self.inputs == oldSelf.inputs && self.output ==
                oldSelf.output && has(self.reducers) == has(oldSelf.reducers) && (!has(self.reducers)
                || self.reducers == oldSelf.reducers) && has(self.mapTaskBytes) ==
                has(oldSelf.mapTaskBytes) && (!has(self.mapTaskBytes) || self.mapTaskBytes ==
                oldSelf.mapTaskBytes) && has(self.format) == has(oldSelf.format) && (!has(self.format) ||
                self.format == oldSelf.format) && has(self.encoding) == has(oldSelf.encoding) &&
                (!has(self.encoding) || self.encoding == oldSelf.encoding) && has(self.compress) == has(oldSelf.compress) &&
                (!has(self.compress) || self.compress == oldSelf.compress) && has(self.phase) ==
                has(oldSelf.phase) && (!has(self.phase) || self.phase == oldSelf.phase) &&
                has(self.skipBadRecords) == has(oldSelf.skipBadRecords) && (!has(self.skipBadRecords) ||
                self.skipBadRecords == oldSelf.skipBadRecords) && has(self.overwrite) ==
                has(oldSelf.overwrite) && (!has(self.overwrite) || self.overwrite == oldSelf.overwrite) &&
                has(self.priority) == has(oldSelf.priority) && (!has(self.priority) || self.priority
                == oldSelf.priority) && has(self.maxAttempts) == has(oldSelf.maxAttempts) &&
                (!has(self.maxAttempts) || self.maxAttempts == oldSelf.maxAttempts) &&
                has(self.requires) == has(oldSelf.requires) && (!has(self.requires) || self.requires ==
                oldSelf.requires) && has(self.labels) == has(oldSelf.labels) && (!has(self.labels) ||
                self.labels == oldSelf.labels) && has(self.noBackups) == has(oldSelf.noBackups) &&
                (!has(self.noBackups) || self.noBackups == oldSelf.noBackups) && has(self.inputNames) ==
                has(oldSelf.inputNames) && (!has(self.inputNames) || self.inputNames == oldSelf.inputNames) &&
                has(self.allowEmpty) == has(oldSelf.allowEmpty) && (!has(self.allowEmpty) ||
                self.allowEmpty == oldSelf.allowEmpty)
            - fieldPath: .output
              message: the output lies in one of the inputs; choose another folder
              rule: "!self.inputs.exists(input, self.output == input || self.output + '/' == input || self.output.startsWith(input + '/') || (input.endsWith('/') && self.output.startsWith(input)))"
            - fieldPath: .inputs
              message: "phase reduce needs exactly one input: the output of a job with phase map"
              rule: "!has(self.phase) || self.phase != 'reduce' || self.inputs.size() == 1"
          status:
            description: Progress and result of the job. The masters have the full state.
            nullable: true
            properties:
              cluster:
                description: Id of the cluster to which the term belongs, 16 hexadecimal digits.
                type: string
              completionTime:
                description: When the job completed, failed or was cancelled.
                format: date-time
                type: string
              conditions:
                description: >-
                  Accepted, Running, Complete, Failed and Suspended. For a cancelled job, Failed is
                  true with the reason Cancelled.
                items:
                  properties:
                    lastTransitionTime:
                      description: When the status last changed.
                      format: date-time
                      type: string
                    message:
                      description: Explanation for people.
                      type: string
                    observedGeneration:
                      description: Generation of the object for which the condition was set.
                      format: int64
                      type: integer
                    reason:
                      description: Reason for the status, one word in CamelCase.
                      type: string
                    status:
                      description: True, False or Unknown.
                      type: string
                    type:
                      description: Type of the condition, in CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              jobId:
                description: Id of the job in the cluster, once it is submitted.
                type: string
              maps:
                description: Numbers of map tasks.
                properties:
                  done:
                    default: 0
                    description: Tasks that are done.
                    format: int32
                    type: integer
                  failures:
                    default: 0
                    description: Failed attempts.
                    format: int32
                    type: integer
                  running:
                    default: 0
                    description: Tasks with an attempt on a worker.
                    format: int32
                    type: integer
                  total:
                    default: 0
                    description: All tasks.
                    format: int32
                    type: integer
                type: object
              message:
                description: One line for people that says what the job waits for or how it ended.
                type: string
              notices:
                description: Reasons why the workers that the job waits for do not start, one line each.
                items:
                  type: string
                maxItems: 16
                type: array
              observedGeneration:
                description: Generation of the object that this status describes.
                format: int64
                type: integer
              phase:
                description: State of the job.
                enum:
                - Pending
                - Suspended
                - Running
                - Completed
                - Failed
                - Cancelled
                type: string
              progress:
                description: Progress of the phases, as in "map 45% reduce 0%".
                type: string
              reduces:
                description: Numbers of reduce tasks.
                properties:
                  done:
                    default: 0
                    description: Tasks that are done.
                    format: int32
                    type: integer
                  failures:
                    default: 0
                    description: Failed attempts.
                    format: int32
                    type: integer
                  running:
                    default: 0
                    description: Tasks with an attempt on a worker.
                    format: int32
                    type: integer
                  total:
                    default: 0
                    description: All tasks.
                    format: int32
                    type: integer
                type: object
              startTime:
                description: When the job was last submitted.
                format: date-time
                type: string
              submissions:
                description: Number of submissions. More than one if the job was suspended.
                format: int32
                type: integer
              term:
                description: >-
                  Raft term of the master that wrote this status. Masters of earlier terms cannot
                  overwrite it.
                format: int64
                type: integer
            type: object
        required:
        - spec
        title: MapReduceJob
        type: object
    served: true
    storage: true
    subresources:
      status: {}
