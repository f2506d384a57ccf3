// The interfaces between the three parts of an upgrade on a node: the follower of the rollout, the
// transfer of the file, and the trial of the new executable.

import type { AgentBuild, AgentFile } from '../../core/object/agent-file.ts'

/** Copies a file from the managers. */
export type FetchAgentFile = (request: {
  readonly file: AgentFile
  /** The path to write. It has the file's hash and is on disk when the promise resolves. */
  readonly path: string
  /** An executable whose blocks are reused instead of being transferred. */
  readonly basePath: string
  readonly onProgress: (receivedBytes: number) => void
  readonly signal: AbortSignal
}) => Promise<{ readonly receivedBytes: number }>

/** One attempt to run a new executable. It is stored on disk until the managers know its result. */
export interface Trial {
  /** The managers' name for the attempt. */
  readonly id: string
  readonly file: AgentFile
  readonly receivedBytes: number
  readonly state: 'running' | 'confirmed' | 'failed'
  /** Why the node returned to its installed executable. */
  readonly reason?: string
  /** True if the attempt failed before the new agent had a session with a manager. */
  readonly wasUnconnected?: boolean
  /** True if the agent was stopped or restarted on purpose, which is not the file's fault. */
  readonly wasInterrupted?: boolean
  /** The subjects of the bugs that were known before the attempt. They do not fail the trial. */
  readonly knownBugs?: readonly string[]
}

/** This node's installed executable, and the means to replace it. */
export interface Installation {
  /** Why this node cannot replace its executable, with the remedy. This may run systemctl. */
  readonly obstacle: () => Promise<string | undefined>
  /** Describes the running executable. */
  readonly build: AgentBuild
  readonly installedPath: string
  /** The path to which the new file must be written before `begin`. */
  readonly newPath: string
  /** The executable that the last upgrade replaced. The file may not exist. */
  readonly oldPath: string
  /** The current or last attempt. It is `running` only in the process of the new executable. */
  readonly trial: () => Trial | undefined
  /** The state level to report. On trial, it does not exceed that of the installed executable. */
  readonly stateLevel: () => number
  /** The time that the managers must allow for a restart into a new executable. */
  readonly restartMsMax: number
  /**
   * Checks that the new file runs, records the attempt, stops the agent and executes the new file.
   * Rejects if the check fails, in which case nothing has stopped.
   */
  readonly begin: (
    trial: Pick<Trial, 'id' | 'file' | 'receivedBytes' | 'knownBugs'>,
  ) => Promise<never>
  /** Extends the time limit, because the agent on trial has reached a manager. */
  readonly noteSession: () => void
  /**
   * Installs the file that is on trial, and keeps the previous file. If this rejects, the old file is
   * still installed and the trial continues.
   */
  readonly confirm: () => Promise<void>
  /** Ends the trial, and returns to the installed file. */
  readonly abandon: (reason: string) => Promise<never>
  /**
   * Stops the agent and executes the installed file, which interrupts a trial. Rejects if the file
   * is missing, in which case nothing has stopped.
   */
  readonly restart: () => Promise<never>
}
