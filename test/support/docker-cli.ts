// Runs the real docker CLI against the socket of an engine or an agent.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { isRecentClient } from '../../scripts/lab/engines.ts'
import { type ProcessResult, run } from '../../scripts/process.ts'

export interface DockerCall {
  /** The socket, as unix://PATH. */
  readonly host: string
  /** The client's executable. The default is `docker`. */
  readonly program?: string
  readonly input?: string | Uint8Array
  readonly timeoutMs?: number
  readonly env?: Readonly<Record<string, string>>
}

/** Runs `docker ARGS` with an empty temporary configuration instead of the user's. */
export async function docker(call: DockerCall, ...args: readonly string[]): Promise<ProcessResult> {
  const config = mkdtempSync(join(tmpdir(), 'skep-docker-config-'))
  try {
    return await run(call.program ?? 'docker', ['--host', call.host, ...args], {
      timeoutMs: call.timeoutMs ?? 60_000,
      ...(call.input === undefined ? {} : { input: call.input }),
      env: {
        ...process.env,
        DOCKER_CONFIG: config,
        DOCKER_CLI_HINTS: 'false',
        NO_COLOR: '1',
        ...call.env,
      },
    })
  } finally {
    rmSync(config, { recursive: true, force: true })
  }
}

/**
 * Runs `docker ARGS` and returns its standard output. If the command fails, throws an error with
 * its stderr.
 */
export async function mustDocker(call: DockerCall, ...args: readonly string[]): Promise<string> {
  const ended = await docker(call, ...args)
  if (ended.code !== 0) {
    throw new Error(`docker ${args.join(' ')} exited with ${ended.code}: ${ended.stderr.trim()}`)
  }
  return ended.stdout.trim()
}

/**
 * Reports whether the output of the docker CLI can be compared with the transcripts, which were
 * recorded with version 28.2. Older clients (Debian 12 has 20.10) word their own validation errors
 * and "not found" errors differently.
 */
export function matchesRecordedWording(ended: ProcessResult): boolean {
  isRecent ??= isRecentClient()
  return isRecent || ended.code === 0
}

let isRecent: boolean | undefined
