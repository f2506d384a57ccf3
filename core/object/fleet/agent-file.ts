// Describes an executable of Skep, which an upgrade sends to the nodes.

export interface AgentFile {
  /** The SHA-256 hash of the whole file in hexadecimal, which identifies the file. */
  readonly sha256: string
  readonly sizeBytes: number
  readonly version: string
  readonly commit: string
  /** The commit's date in Unix seconds. It orders the builds that have the same version. */
  readonly commitSeconds: number
  /** The processor architecture and the C library, such as "amd64" or "arm64-musl". */
  readonly platform: string
  /** The highest state level that the file supports (core/store/level.ts). */
  readonly stateLevel: number
}
