// Implements the daemon's side of `agent join --defer`. The request is stored in the state directory
// (deferred-join-file.ts), and the daemon repeats it until it succeeds. The node's ID
// and keys are generated only by an attempt, so copies of a disk image become different nodes.

import { readFile, stat } from 'node:fs/promises'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { decodeTextFile } from '../../core/base/text-file.ts'
import { type DeferredJoin, parseDeferredJoin } from '../../core/spec/cluster-json.ts'
import { Backoff } from '../../net/base/backoff.ts'
import { parseJoinToken } from '../../net/secure/join-token.ts'
import type { JoinCall } from '../api/backend.ts'
import { splitHostPort } from '../base/addresses.ts'
import type { Clock } from '../base/clock.ts'
import { managersOf } from '../node/join-cluster.ts'
import { isAbsent } from '../storage/disk.ts'
import { deferredJoinPath } from './deferred-join-file.ts'

/** The pause doubles after each attempt. With the time of an attempt, it stays below a minute. */
const backoffLimits = { firstMs: 1_000, maxMs: 30_000 }
const fileBytesMax = 64 * 1024

export interface DeferredJoinOptions {
  readonly stateDirectory: string
  readonly clock: Pick<Clock, 'after' | 'randomBytes'>
  readonly log: Log
  /** Makes one attempt. After a success, the owner closes the retry loop. */
  readonly join: (request: JoinCall) => Promise<readonly string[]>
}

export interface JoinRetries {
  /** Returns the reason why the last attempt failed, or '' before the first attempt has ended. */
  readonly reason: () => string
  readonly close: () => void
}

/** Starts the first attempt immediately. Every attempt reads the stored request and the token again. */
export function retryJoin({ stateDirectory, clock, log, join }: DeferredJoinOptions): JoinRetries {
  let reason = ''
  let isClosed = false
  const backoff = new Backoff(backoffLimits, clock)
  const attempt = async (): Promise<void> => {
    try {
      const request = await loadRequest(stateDirectory)
      if (isClosed) return
      for (const warning of await join(request)) log('warn', 'join.warning', { warning })
      log('info', 'join.deferred-done', {})
    } catch (error) {
      if (isClosed) return
      const latest = reasonOf(error).replace(/SWMTKN-1-\w\S*/g, 'SWMTKN-1-...')
      if (latest !== reason) log('warn', 'join.deferred-failed', { reason: latest })
      reason = latest
      cancel = clock.after(backoff.nextMs(), attempt)
    }
  }
  log('info', 'join.deferred', {})
  let cancel = clock.after(0, attempt)
  return {
    reason: () => reason,
    close: () => {
      isClosed = true
      cancel()
    },
  }
}

async function loadRequest(stateDirectory: string): Promise<JoinCall> {
  const path = deferredJoinPath(stateDirectory)
  let stored: DeferredJoin
  try {
    stored = parseDeferredJoin(JSON.parse((await readText(path)) ?? ''))
  } catch {
    // The parser's message is omitted, because it could quote the token.
    throw new CodedError('damaged-data', `${path} is unreadable: run "agent join --defer" again`)
  }
  const { joinToken, tokenFile, ...request } = stored
  const token = tokenFile === undefined ? joinToken : await readTokenFile(tokenFile)
  if (token !== undefined) return { ...request, token }
  throw new CodedError('not-found', `the token file ${tokenFile} is missing or empty`)
}

/** Throws if the request could never succeed. Its token file does not have to exist yet. */
export async function checkDeferredJoin(request: DeferredJoin): Promise<void> {
  const { joinToken, tokenFile, remoteAddresses } = request
  if (tokenFile !== undefined && (joinToken !== '' || !tokenFile.startsWith('/'))) {
    throw new CodedError('bad-request', 'specify either a token or the absolute path of its file')
  }
  for (const address of remoteAddresses) splitHostPort(address)
  for (const own of [request.listenAddress, request.advertiseAddress, request.dataPathAddress]) {
    splitHostPort(own ?? '')
  }
  const token = tokenFile === undefined ? joinToken : await readTokenFile(tokenFile)
  if (token !== undefined) managersOf(request, parseJoinToken(token).addresses)
}

/**
 * Returns the token in a file, or undefined if the file is missing or has only blank lines and
 * comments. Throws `invalid-argument`, without quoting the file.
 */
export async function readTokenFile(path: string): Promise<string | undefined> {
  try {
    const token = ((await readText(path)) ?? '').replace(/^\s*#.*/gm, '').trim()
    if (token === '') return undefined
    parseJoinToken(token)
    return token
  } catch (error) {
    const text = `cannot use the token file ${path}: ${reasonOf(error)}`
    throw new CodedError('invalid-argument', text, { cause: error })
  }
}

/** Returns undefined for a missing file. A pipe or a device is rejected, because it could block. */
async function readText(path: string): Promise<string | undefined> {
  try {
    const stats = await stat(path)
    if (stats.isFile() && stats.size <= fileBytesMax) return decodeTextFile(await readFile(path))
    throw new CodedError('too-large', `it is not a regular file of at most ${fileBytesMax} bytes`)
  } catch (error) {
    if (isAbsent(error)) return undefined
    throw error
  }
}
