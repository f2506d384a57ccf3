// Chooses and parses the daemon's address (--host with unix://, tcp:// or ssh://, or an access key),
// and builds the error for an unreachable daemon.

import type { Duplex } from 'node:stream'
import { CodedError } from '../../core/base/error.ts'
import { withoutCredentials } from '../../core/base/url-credentials.ts'
import { defaultSocket } from '../base/daemon-flags.ts'
import type { CliIo } from './cli-io.ts'
import type { HttpTarget } from './client/unix-http.ts'
import { invalid } from './flags/invalid.ts'
import { parseUint } from './flags/number.ts'

/** The address on which the agent listens by default. */
export const hostDefault = `unix://${defaultSocket}`

/** The address that messages show instead of an access key. */
export const keyHost = '$AGENT_KEY'
/** The address of the client that deploys a followed repository. */
export const sourceHost = 'source'

/**
 * Returns the arguments for an ApiClient. The flag --host takes precedence over AGENT_KEY, which
 * takes precedence over AGENT_HOST, so that a job with a key never gets more rights by accident.
 */
export function chooseHost(
  flag: string | undefined,
  env: CliIo['env'],
  { isClient, createKeyClient }: Pick<CliIo, 'isClient' | 'createKeyClient'> = {},
): [string, HttpTarget] {
  const key = env['AGENT_KEY']
  if (flag || !key) {
    const host = (flag ?? env['AGENT_HOST']) || (isClient === true ? undefined : hostDefault)
    // Only a connection fails, because commands such as `stack config` need no agent.
    return host === undefined
      ? ['$AGENT_HOST', { type: 'stream', open: refuseWithoutHost }]
      : [host, parseHost(host)]
  }
  let client: Promise<() => Promise<Duplex>> | undefined
  const open = async (): Promise<Duplex> => {
    if (createKeyClient === undefined) throw invalid(keyRefusal)
    client ??= createKeyClient(key)
    return (await client)()
  }
  return [keyHost, { type: 'stream', open }]
}

const keyRefusal =
  'this is the Skep client, which cannot use AGENT_KEY. Unset the variable, and use the key through a forced SSH command, as "Use a key through SSH" in docs/access-keys.md describes.'

/** Explains how the client chooses a cluster. */
export const hostAdvice = `To operate a cluster, set AGENT_HOST to a manager, or pass --host:

  export AGENT_HOST=ssh://USER@MANAGER      # macOS and Linux
  $env:AGENT_HOST = "ssh://USER@MANAGER"    # PowerShell`

async function refuseWithoutHost(): Promise<never> {
  const message = `this is the Skep client, which has no agent on this machine. ${hostAdvice}`
  throw new CodedError('invalid-argument', message, { detail: { isConnect: true } })
}

/** Parses `unix:///path`, `tcp://host:port`, `ssh://user@host:port`, or Docker's pipe on Windows. */
export function parseHost(host: string): HttpTarget {
  if (host.startsWith('unix://')) return { type: 'unix', path: host.slice('unix://'.length) }
  if (process.platform === 'win32' && host.startsWith('npipe://')) {
    return { type: 'unix', path: host.slice('npipe://'.length).replaceAll('/', '\\') }
  }
  if (host.includes('SKEPKEY-')) throw invalid('an access key is not a host: put it in AGENT_KEY')
  if (host.startsWith('ssh://')) return parseSshHost(host)
  const tcp = /^tcp:\/\/(\[[^\]]+\]|[^:/]+)(?::(\d+))?\/?$/.exec(host)
  if (tcp?.[1] !== undefined) {
    const port = parseUint(tcp[2] ?? '2375', { base: 10, bits: 16 })
    return { type: 'tcp', host: tcp[1].replace(/^\[|\]$/g, ''), port }
  }
  throw invalidHost(host, 'it must be unix://PATH, tcp://HOST:PORT or ssh://[USER@]HOST[:PORT]')
}

/**
 * Returns an ssh command that runs `agent dial-stdio` on the remote machine, in the same way as
 * Docker does. An optional path after the host names the agent's socket.
 */
function parseSshHost(host: string): HttpTarget {
  const form = /^ssh:\/\/(?:([\w.][\w.-]*)@)?(\[[\da-f:.]+\]|\w[\w.-]*)(?::(\d+))?(\/[\w./-]*)?$/i
  const [, user, name, port, path = ''] = form.exec(host) ?? []
  if (name === undefined) throw invalidHost(host, 'it must be ssh://[USER@]HOST[:PORT][/SOCKET]')
  return {
    type: 'program',
    words: [
      ...(['ssh', '-o', 'ConnectTimeout=30', '-T'] as const),
      ...(user === undefined ? [] : ['-l', user]),
      ...(port === undefined ? [] : ['-p', port]),
      ...['--', name.replace(/^\[|\]$/g, ''), 'agent', 'dial-stdio'],
      ...(path.length <= 1 ? [] : ['--host', `unix://${path}`]),
    ],
  }
}

function invalidHost(host: string, why: string): CodedError {
  return invalid(`unable to parse host ${JSON.stringify(withoutCredentials(host))}: ${why}`)
}

function startAdvice(host: string): string {
  const first =
    host === hostDefault
      ? 'On a new machine, run "agent init" or "agent join TOKEN".'
      : 'That is not the default socket, so check --host and AGENT_HOST.'
  return `\n${first} To start a stopped agent, run "agent start".`
}

const connectErrors = ['ENOENT', 'ECONNREFUSED', 'EACCES', 'EHOSTUNREACH', 'ETIMEDOUT', 'ENOTFOUND']

/**
 * Returns the error for an unreachable agent, or undefined if `cause` is not a connection failure.
 */
export function connectFailure(host: string, cause: unknown): CodedError | undefined {
  const code = cause instanceof Error && 'code' in cause ? String(cause.code) : ''
  if (!connectErrors.includes(code)) return undefined
  if (code === 'ENOENT' && host.startsWith('ssh://')) {
    return invalid(`cannot connect to ${host}, because ssh is not in the PATH: install OpenSSH`)
  }
  const message =
    code === 'EACCES'
      ? `permission denied while trying to connect to the Skep agent at ${host}. Run the command as root, or as a member of the socket's group.`
      : `Cannot connect to the Skep agent at ${host}. Is the agent running?${host.startsWith('unix://') ? startAdvice(host) : ''}`
  return new CodedError('unavailable', message, {
    ...(code === 'EACCES' ? {} : { detail: { isConnect: true } }),
    cause,
  })
}
