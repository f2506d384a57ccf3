// Describes an executable of Skep, which an upgrade sends to the nodes.

export interface AgentFile {
  /** The SHA-256 hash of the whole file in hexadecimal, which identifies the file. */
  readonly sha256: string
  readonly sizeBytes: number
  readonly version: string
  readonly commit: string
  /** The commit's date in Unix seconds. It orders the builds that have the same version. */
  readonly commitSeconds: number
  /** The architecture and any unusual loader, such as "amd64", "arm64-musl" or "amd64-archive". */
  readonly platform: string
  /** The highest state level that the file supports (core/store/level.ts). */
  readonly stateLevel: number
}

/** The part of an executable's description that is known without reading the whole file. */
export type AgentBuild = Omit<AgentFile, 'sha256' | 'sizeBytes'>

/** The largest executable that an upgrade accepts. An executable has about 95 MB today. */
export const agentFileBytesMax = 512 * 1024 * 1024
