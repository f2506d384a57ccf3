// Implements `agent ui`, which serves the web UI to browsers that have a login link. The command
// exits when its terminal closes, or when no browser tab has been visible for an hour. It is an API
// client like the other commands, and needs no setting in the cluster.

import { hostname } from 'node:os'
import { Writable } from 'node:stream'
import {
  containsIp,
  formatIp,
  type HostPort,
  parseCidr,
  parseIp,
} from '../../../core/base/address.ts'
import { CodedError, hasCode, shortReasonOf } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import { formatHostPort } from '../../base/addresses.ts'
import type { Clock } from '../../base/clock.ts'
import type { CliIo } from '../../cli/cli-io.ts'
import { type CommandContext, exitError } from '../../cli/command.ts'
import type { FlagValues } from '../../cli/flags/flags.ts'
import { readUint } from '../../cli/flags/number.ts'
import { writeLine } from '../../cli/messages.ts'
import { createAccess, localSite } from './access.ts'
import { type AgentConnection, openAgentConnection } from './agent-connection.ts'
import { stackOf } from './boundary.ts'
import { hasBrowser, openBrowser } from './local-browser.ts'
import { pageRoutes } from './routes.ts'
import { type PageFile, type PageServer, startPageServer } from './server.ts'

export interface UiTools {
  readonly files: ReadonlyMap<string, PageFile>
  readonly clock: Clock
}

/** Runs `agent ui`. */
export async function runUi(context: CommandContext, tools: UiTools): Promise<undefined> {
  const address = readAddress(context.flags)
  const line = openAgentConnection(context.api)
  const ending = new AbortController()
  const release = context.io.onSignal(() => ending.abort())
  try {
    await Promise.race([checkAgent(line), aborted(ending.signal)])
    if (!ending.signal.aborted) await serve(context, { ...tools, address, line, ending })
  } finally {
    await line.close()
    release()
  }
  return undefined
}

/**
 * The private ranges of RFC 1918, RFC 6598 (used by Tailscale) and RFC 4193, followed by the
 * loopback ranges.
 */
const privateSubnets = [
  ...['10.0.0.0/8', '172.16.0.0/12', '192.168.0.0/16', '100.64.0.0/10', 'fc00::/7'],
  ...['127.0.0.0/8', '::1/128'],
]

/** Returns the address to listen on. Throws if the address might be reachable from the Internet. */
export function readAddress(flags: Pick<FlagValues, 'text' | 'isSet'>): HostPort {
  const wrong = (flag: string, why: string): CodedError =>
    exitError(`invalid argument "${flags.text(flag)}" for "--${flag}" flag: ${why}`, 125)
  const port = readUint(flags.text('port'))
  if (port > limits.portMax) throw wrong('port', `must be at most ${limits.portMax}`)
  if (!flags.isSet('listen-addr')) return { host: '127.0.0.1', port }
  const ip = parseIp(flags.text('listen-addr'))
  if (ip === undefined)
    throw wrong('listen-addr', 'must be an IP address; use --port to set the port')
  const subnets = privateSubnets.flatMap((text) => parseCidr(text) ?? [])
  if (subnets.some((subnet) => containsIp(subnet, ip))) return { host: formatIp(ip), port }
  throw wrong(
    'listen-addr',
    `the web UI is not encrypted, so the address must be a private address of this machine (${privateSubnets.slice(0, 5).join(', ')}); for remote access, use ssh -L or --host ssh://`,
  )
}

/**
 * Checks that the agent is reachable and supports the web UI. The check runs at startup, so that a
 * failure is reported in the terminal.
 */
async function checkAgent(line: AgentConnection): Promise<void> {
  try {
    await line.shared.get('/skep/overview')
  } catch (cause) {
    if (!hasCode(cause, 'not-found')) throw cause
    const message = `the daemon at ${line.shared.host} does not support the web UI: it is either Docker or an older agent; upgrade it`
    throw new CodedError('not-supported', message, { cause })
  }
}

interface Serving extends UiTools {
  readonly address: HostPort
  readonly line: AgentConnection
  readonly ending: AbortController
}

async function serve({ io, flags }: CommandContext, serving: Serving): Promise<void> {
  const { address, files, clock, line, ending } = serving
  const machine = hostname()
  const isLocal = !flags.isSet('listen-addr')
  const access = createAccess(
    clock,
    `to get a new link, press Enter in the terminal where agent ui is running on ${machine}`,
  )
  const unseen = startIdleTimeout(clock, () => {
    writeLine(io.stdout, 'Stopping, because the web UI has not been viewed for an hour.')
    ending.abort()
  })
  const farewell = `agent ui has stopped on ${machine}; start it again there to reconnect`
  const { onSeen } = unseen
  const routes = pageRoutes({ io, clock, line, machine, canRun: isLocal, farewell, onSeen })
  const onBug = (error: unknown): void =>
    writeLine(
      io.stderr,
      `A request has failed because of a bug in Skep. Please report this error:\n${stackOf(error)}`,
    )
  let server: PageServer
  try {
    server = await startPageServer(
      localSite(access, { files, routes, host: address.host, onBug }),
      address,
    )
  } catch (cause) {
    unseen.stop()
    throw notListening(address, cause)
  }
  const { port } = server
  const link = (userId?: number): string =>
    `http://${formatHostPort({ ...address, port })}/#${access.makeLink(userId)}`
  io.stdout.write(greeting(io, { link: link(), machine, port, isLocal }))
  if (isLocal && hasBrowser(io)) openBrowser(link(process.getuid?.()))
  const stopReading = readTerminal(io, {
    onEnter: () => writeLine(io.stdout, `    ${link()}`),
    onEnd: () => ending.abort(),
  })
  await aborted(ending.signal)
  stopReading()
  await server.close()
  unseen.stop()
}

function aborted(signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal.aborted) resolve()
    else signal.addEventListener('abort', () => resolve())
  })
}

/** Calls `onOver` when no browser tab has been visible for the duration `limits.uiUnseenMs`. */
function startIdleTimeout(
  clock: Clock,
  onOver: () => void,
): { readonly onSeen: () => () => void; readonly stop: () => void } {
  let pages = 0
  let cancel = clock.after(limits.uiUnseenMs, onOver)
  return {
    onSeen: () => {
      pages += 1
      cancel()
      return () => {
        pages -= 1
        if (pages === 0) cancel = clock.after(limits.uiUnseenMs, onOver)
      }
    },
    stop: () => cancel(),
  }
}

function notListening(address: HostPort, cause: unknown): CodedError {
  const other = address.port === 7378 ? 7379 : 7378
  const remedies: Readonly<Record<string, string>> = {
    EADDRINUSE: `port ${address.port} is already in use. If another agent ui is using it, press Enter in that terminal to get a link. Otherwise, choose another port: agent ui --port ${other}`,
    EADDRNOTAVAIL:
      'this machine does not have that address; run "ip address" to list its addresses',
    EACCES: `only root can listen on port ${address.port}; choose another port: agent ui --port ${other}`,
  }
  const code = cause instanceof Error && 'code' in cause ? String(cause.code) : ''
  const why = remedies[code] ?? shortReasonOf(cause)
  return new CodedError('unavailable', `cannot listen on ${formatHostPort(address)}: ${why}`, {
    cause,
  })
}

function greeting(
  { env }: CliIo,
  page: {
    readonly link: string
    readonly machine: string
    readonly port: number
    readonly isLocal: boolean
  },
): string {
  const { link, machine, port, isLocal } = page
  const begin = `The web UI is available at this link until you press Ctrl-C:\n\n    ${link}\n\nEach link works in one browser. Press Enter to get another link.`
  if (!isLocal) return `${begin}\nThe web UI is read-only, and the connection is not encrypted.\n`
  // SSH_CONNECTION contains the client's address and port, followed by the server's address and
  // port (see ssh(1)).
  const [, , host, sshPort = '22'] = (env['SSH_CONNECTION'] ?? '').split(' ')
  if (host === undefined) return `${begin}\n`
  const user = env['SUDO_USER'] ?? env['USER'] ?? env['LOGNAME']
  const words = [
    ...['ssh', ...(sshPort === '22' ? [] : ['-p', sshPort]), '-L', `${port}:127.0.0.1:${port}`],
    user === undefined ? host : `${user}@${host}`,
  ]
  return `${begin}\nYou are connected to ${machine} over ssh, so first run this command on the\nmachine that has the browser:\n\n    ${words.join(' ')}\n\n`
}

/**
 * Watches standard input for the Enter key and for end of file. Returns a function that stops
 * watching.
 */
function readTerminal(
  { stdin, env }: CliIo,
  { onEnter, onEnd }: { readonly onEnter: () => void; readonly onEnd: () => void },
): () => void {
  const typed = new Writable({
    write: (bytes: Buffer, _, done) => {
      if (bytes.includes('\n')) onEnter()
      done()
    },
  })
  // When the command is run as `ssh HOST agent ui`, it has no terminal and gets no signal when ssh
  // exits. The end of standard input is then the only sign that ssh has exited.
  const isSshCommand = env['SSH_CONNECTION'] !== undefined && env['SSH_TTY'] === undefined
  if (stdin.isTty || isSshCommand) typed.on('finish', onEnd)
  return stdin.pipe(typed)
}
