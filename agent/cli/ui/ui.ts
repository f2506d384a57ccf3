// agent ui: serves the page of the cluster to browsers that have a link, until its terminal ends or nobody has looked
// for an hour. It is a client of the agent like the other commands: the daemon gets no port, no session and no page.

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
import type { CliIo } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'
import type { FlagValues } from '../flags/flags.ts'
import { readUint } from '../flags/number.ts'
import { writeLine } from '../messages.ts'
import { createAccess } from './access.ts'
import { type AgentLine, openAgentLine } from './agent-line.ts'
import { hasBrowser, openBrowser } from './local-browser.ts'
import { pageRoutes } from './routes.ts'
import { type PageFile, type PageServer, startPageServer } from './server.ts'

export interface UiTools {
  readonly files: ReadonlyMap<string, PageFile>
  readonly clock: Clock
}

/** agent ui */
export async function runUi(context: CommandContext, tools: UiTools): Promise<undefined> {
  const address = readAddress(context.flags)
  const line = openAgentLine(context.api.host)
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

/** RFC 1918, 6598 (which Tailscale uses) and 4193, and this machine itself. */
const privateSubnets = [
  ...['10.0.0.0/8', '172.16.0.0/12', '192.168.0.0/16', '100.64.0.0/10', 'fc00::/7'],
  ...['127.0.0.0/8', '::1/128'],
]

/** Throws for an address that the Internet may reach. */
export function readAddress(flags: Pick<FlagValues, 'text' | 'isSet'>): HostPort {
  const wrong = (flag: string, why: string): CodedError =>
    exitError(`invalid argument "${flags.text(flag)}" for "--${flag}" flag: ${why}`, 125)
  const port = readUint(flags.text('port'))
  if (port > limits.portMax) throw wrong('port', `must be at most ${limits.portMax}`)
  if (!flags.isSet('listen-addr')) return { host: '127.0.0.1', port }
  const ip = parseIp(flags.text('listen-addr'))
  if (ip === undefined) throw wrong('listen-addr', 'must be an IP address; the port is --port')
  const subnets = privateSubnets.flatMap((text) => parseCidr(text) ?? [])
  if (subnets.some((subnet) => containsIp(subnet, ip))) return { host: formatIp(ip), port }
  throw wrong(
    'listen-addr',
    `the page is not encrypted, so it must be one private address of this machine (${privateSubnets.slice(0, 5).join(', ')}); from afar use ssh -L, or --host ssh://`,
  )
}

/** What is wrong from the start is said in the terminal. */
async function checkAgent(line: AgentLine): Promise<void> {
  try {
    await line.shared.get('/skep/overview')
  } catch (cause) {
    if (!hasCode(cause, 'not-found')) throw cause
    const message = `the daemon at ${line.shared.host} has no page: it is Docker's, or an agent that is older than this command; upgrade it`
    throw new CodedError('not-supported', message, { cause })
  }
}

interface Serving extends UiTools {
  readonly address: HostPort
  readonly line: AgentLine
  readonly ending: AbortController
}

async function serve({ io, flags }: CommandContext, serving: Serving): Promise<void> {
  const { address, files, clock, line, ending } = serving
  const machine = hostname()
  const isLocal = !flags.isSet('listen-addr')
  const access = createAccess(
    clock,
    `press Enter where agent ui runs on ${machine}, for a new link`,
  )
  const unseen = watchUnseen(clock, () => {
    writeLine(io.stdout, 'Nobody has looked at the page for an hour: agent ui ends.')
    ending.abort()
  })
  const routes = pageRoutes({
    io,
    clock,
    line,
    access,
    machine,
    canRun: isLocal,
    onSeen: unseen.onSeen,
  })
  let server: PageServer
  try {
    server = await startPageServer({ address, files, routes, access })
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

/** Calls back when no page has been visible for too long. */
function watchUnseen(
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
    EADDRINUSE: `port ${address.port} is taken. If that is another agent ui, press Enter there for a link; else choose a port: agent ui --port ${other}`,
    EADDRNOTAVAIL: 'this machine has no such address; "ip address" lists those that it has',
    EACCES: `only root may have port ${address.port}; choose another: agent ui --port ${other}`,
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
  const begin = `This page is open until Ctrl-C:\n\n    ${link}\n\nThe link opens one browser; Enter makes another one.`
  if (!isLocal) return `${begin} It is only to look at, and not encrypted.\n`
  // The client's address and port, then ours (ssh(1)).
  const [, , host, sshPort = '22'] = (env['SSH_CONNECTION'] ?? '').split(' ')
  if (host === undefined) return `${begin}\n`
  const user = env['SUDO_USER'] ?? env['USER'] ?? env['LOGNAME']
  const words = [
    ...['ssh', ...(sshPort === '22' ? [] : ['-p', sshPort]), '-L', `${port}:127.0.0.1:${port}`],
    user === undefined ? host : `${user}@${host}`,
  ]
  return `${begin} You are on ${machine} by ssh, so run this first on\nthe machine with the browser:\n\n    ${words.join(' ')}\n\n`
}

/** Returns what stops it. */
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
  // `ssh HOST agent ui` has no terminal to send a signal: that its input ends is all that tells of ssh's end.
  const isSshCommand = env['SSH_CONNECTION'] !== undefined && env['SSH_TTY'] === undefined
  if (stdin.isTty || isSshCommand) typed.on('finish', onEnd)
  return stdin.pipe(typed)
}
