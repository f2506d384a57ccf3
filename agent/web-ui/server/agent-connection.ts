// Manages the connections from `agent ui` to the agent. Over ssh, all connections share one session
// (ControlMaster in ssh_config(5)), whose control socket is in a directory that only the current
// user can open. OpenSSH for Windows cannot share sessions, so each connection logs in there.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { CodedError } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import { readText } from '../../../net/base/streams.ts'
import { runProgram } from '../../base/child.ts'
import { ApiClient, daemonPrefix } from '../../cli/api.ts'

export interface AgentConnection {
  /** The client for short requests, which reuses its connections. */
  readonly shared: ApiClient
  /** Creates a separate client, which the caller must close. */
  readonly connect: () => ApiClient
  /**
   * Resolves when the agent responds to a ping. Await this before using an API client. Concurrent
   * callers share one ping, because otherwise each caller would open its own ssh session after a
   * disconnect.
   */
  readonly reached: () => Promise<void>
  readonly close: () => Promise<void>
}

/** Prepares more connections to the agent of the given client. */
export function openAgentConnection({
  host,
  target,
}: Pick<ApiClient, 'host' | 'target'>): AgentConnection {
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
      await login?.close?.()
    },
  }
}

type Words = readonly [string, ...string[]]

/**
 * Matches a directory path that is short enough to hold the control socket. A socket path is
 * limited to 107 bytes, and ssh appends 17 bytes while it creates the socket.
 */
const plainDirectory = /^[\w./-]{1,60}$/

/** Keepalive messages detect a broken connection, which would otherwise produce no error. */
const keepalive = ['-o', 'ServerAliveInterval=10', '-o', 'ServerAliveCountMax=3']

function sharedLogin([ssh, ...rest]: Words): { words: Words; close?: () => Promise<void> } {
  if (process.platform === 'win32') return { words: [ssh, ...keepalive, ...rest] }
  const directory = mkdtempSync(join(plainDirectory.test(tmpdir()) ? tmpdir() : '/tmp', 'skep-ui-'))
  const options = [
    ...['ControlMaster=auto', `ControlPath=${directory}/ssh`],
    // The ssh session stays open for slightly longer than the idle timeout of `agent ui`. The time
    // is limited so that ssh exits by itself if this process is killed.
    `ControlPersist=${limits.uiUnseenMs / 1000 + 60}`,
  ].flatMap((option) => ['-o', option])
  return {
    words: [ssh, ...options, ...keepalive, ...rest],
    close: async () => {
      const how = { input: '', timeoutMs: 5_000, isQuiet: true }
      await runProgram([ssh, '-O', 'exit', ...options, ...rest], how)
      rmSync(directory, { recursive: true, force: true })
    },
  }
}

/**
 * Returns the message of a failed request to the agent, without the prefixes that are meant for a
 * terminal.
 */
export function displayMessageOf(error: CodedError): string {
  return error.message
    .replace(daemonPrefix, '')
    .replace(/^GET \/\S*: /, 'the connection to the agent was lost: ')
}
