// The way to the agent, for a command that holds many connections. Over ssh all of them share one login
// (ControlMaster of ssh_config(5)), whose socket lies in a folder that only this user can open.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { CodedError } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import { readText } from '../../../net/base/streams.ts'
import { runProgram } from '../../base/child.ts'
import { ApiClient, daemonPrefix } from '../api.ts'
import { parseHost } from '../daemon-host.ts'

export interface AgentLine {
  /** For short requests: it keeps its connections. */
  readonly shared: ApiClient
  /** A client of its own; `close` it. */
  readonly connect: () => ApiClient
  /**
   * Resolves when the agent answers; to be awaited before a client is used. All who wait share one try: after a lost
   * login each of them would else log in by itself.
   */
  readonly reached: () => Promise<void>
  readonly close: () => Promise<void>
}

/** Throws invalid-argument for a wrong --host. */
export function openAgentLine(host: string): AgentLine {
  const target = parseHost(host)
  const login = target.type === 'program' ? sharedLogin(target.words) : undefined
  const connect = (): ApiClient =>
    new ApiClient(host, login === undefined ? target : { type: 'program', words: login.words })
  const shared = connect()
  let trying: Promise<void> | undefined
  return {
    shared,
    connect,
    reached: () => {
      trying ??= shared
        .stream('GET', '/_ping')
        .then(({ body }) => readText(body))
        .then(() => undefined)
        .finally(() => {
          trying = undefined
        })
      return trying
    },
    close: async () => {
      shared.close()
      await login?.close()
    },
  }
}

type Words = readonly [string, ...string[]]

/** A socket's path has at most 107 bytes, and ssh adds 17 to ours while it makes it. */
const plainDirectory = /^[\w./-]{1,60}$/

function sharedLogin([ssh, ...rest]: Words): { words: Words; close: () => Promise<void> } {
  const directory = mkdtempSync(join(plainDirectory.test(tmpdir()) ? tmpdir() : '/tmp', 'skep-ui-'))
  const options = [
    ...['ControlMaster=auto', `ControlPath=${directory}/ssh`],
    // It outlasts the time without a page, and ends by itself if this process is killed.
    `ControlPersist=${limits.uiUnseenMs / 1000 + 60}`,
    // A line that is cut says nothing.
    ...['ServerAliveInterval=10', 'ServerAliveCountMax=3'],
  ].flatMap((option) => ['-o', option])
  return {
    words: [ssh, ...options, ...rest],
    close: async () => {
      const how = { input: '', timeoutMs: 5_000, isQuiet: true }
      await runProgram([ssh, '-O', 'exit', ...options, ...rest], how)
      rmSync(directory, { recursive: true, force: true })
    },
  }
}

/** What has gone wrong with a request to the agent, without the words that are for a terminal. */
export function sentenceOf(error: CodedError): string {
  return error.message
    .replace(daemonPrefix, '')
    .replace(/^GET \/\S*: /, 'the connection to the agent has broken: ')
}
