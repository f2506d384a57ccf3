// The access log lines that the web proxy sends to the ingress, which stores them.

export interface AccessBatch {
  /** The key of the upstream that the requests were routed to. */
  readonly upstream: string
  readonly lines: readonly AccessLine[]
  /** The number of lines that were dropped because requests arrived too quickly. */
  readonly dropped: number
}

export interface AccessLine {
  /** The time from the end of the request until the batch was sent. */
  readonly ageMs: number
  /** The line without its time. It contains only printable ASCII characters. */
  readonly text: string
}
