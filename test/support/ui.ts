// Runs `agent ui` as a process, and provides a client that behaves like the web UI in a browser.

import { spawn } from 'node:child_process'
import { type IncomingHttpHeaders, type IncomingMessage, request } from 'node:http'
import { createInterface } from 'node:readline'
import { keyHeader, paths, type StreamLine } from '../../agent/web-ui/browser/protocol.ts'
import { agentCommand } from './agent.ts'
import { waitFor } from './wait.ts'

const timeoutMs = 120_000

export interface UiProcess {
  readonly pid: number
  /** The first login link that the process printed. */
  readonly link: string
  /** Returns everything that the process has written to stdout and stderr. */
  readonly output: () => string
  readonly pressEnter: () => Promise<string>
  readonly endInput: () => void
  readonly exitCode: Promise<number | null>
  readonly stop: (signal?: NodeJS.Signals) => Promise<number | null>
}

/**
 * Starts `agent ui` on a free port. Its environment has no display and no SSH session, unless `env`
 * sets them.
 */
export async function startUi(
  host: string,
  options: {
    readonly command?: readonly string[]
    readonly flags?: readonly string[]
    readonly env?: NodeJS.ProcessEnv
  } = {},
): Promise<UiProcess> {
  const [program = '', ...words] = options.command ?? agentCommand()
  const child = spawn(
    program,
    [...words, '-H', host, 'ui', '--port', '0', ...(options.flags ?? [])],
    {
      env: { PATH: process.env['PATH'], ...options.env },
    },
  )
  let output = ''
  for (const stream of [child.stdout, child.stderr]) {
    stream.on('data', (bytes) => {
      output += bytes
    })
  }
  const exitCode = new Promise<number | null>((resolve) => child.on('exit', resolve))
  const stop: UiProcess['stop'] = (signal = 'SIGINT') => {
    child.kill(signal)
    return exitCode
  }
  const awaitLink = (index: number): Promise<string> =>
    waitFor({ what: 'link', timeoutMs, describe: () => output }, async () => linksIn(output)[index])
  const link = await awaitLink(0).catch(async (error: unknown) => {
    await stop('SIGKILL')
    throw error
  })
  return {
    pid: child.pid ?? 0,
    link,
    exitCode,
    stop,
    output: () => output,
    pressEnter: () => {
      child.stdin.write('\n')
      return awaitLink(linksIn(output).length)
    },
    endInput: () => void child.stdin.end(),
  }
}

export function linksIn(output: string): readonly string[] {
  return output.match(/http:\/\/\S+#\S+(?=\n)/g) ?? []
}

export interface PageAsk {
  readonly path: string
  readonly method?: string
  readonly headers?: Readonly<Record<string, string>>
  /** A string is sent unchanged, and any other value is sent as JSON. */
  readonly body?: unknown
}

export interface PageAnswer {
  readonly status: number
  readonly headers: IncomingHttpHeaders
  readonly text: string
}

/** Sends a request to the server that a link points to. */
export async function askPage(link: string, ask: PageAsk): Promise<PageAnswer> {
  const answer = await openAnswer(link, ask)
  const text = Buffer.concat(await answer.toArray()).toString()
  return { status: answer.statusCode ?? 0, headers: answer.headers, text }
}

/** Sends a request and returns the response without reading its body. */
export function openAnswer(link: string, ask: PageAsk): Promise<IncomingMessage> {
  const { path, headers = {}, body, method = body === undefined ? 'GET' : 'POST' } = ask
  return new Promise((resolve, reject) => {
    request(new URL(link).origin, { path, method, headers, agent: false }, resolve)
      .on('error', reject)
      .end(typeof body === 'string' ? body : JSON.stringify(body))
  })
}

export function redeemLink(link: string): Promise<PageAnswer> {
  return askPage(link, { path: paths.key, body: { secret: new URL(link).hash.slice(1) } })
}

export interface PageClient {
  readonly headers: Readonly<Record<string, string>>
  readonly ask: (ask: PageAsk) => Promise<PageAnswer>
  /** Opens the update stream, and resolves when the stream has started. */
  readonly look: (search?: string) => Promise<Look>
}

export interface Look {
  readonly lines: readonly StreamLine[]
  /**
   * Waits for the next line that satisfies `isSo`, starting after the line that the previous call
   * returned.
   */
  readonly next: (what: string, isSo: (line: StreamLine) => boolean) => Promise<StreamLine>
  readonly hangUp: () => void
}

/** Exchanges the single-use link for a key, and returns a client that uses the key. */
export async function openPage(link: string): Promise<PageClient> {
  const bought = await redeemLink(link)
  if (bought.status !== 200) throw new Error(bought.text)
  const headers = { [keyHeader]: JSON.parse(bought.text).key }
  return {
    headers,
    ask: (ask) => askPage(link, { ...ask, headers: { ...headers, ...ask.headers } }),
    look: async (search = '') => {
      const answer = await openAnswer(link, { path: `${paths.stream}${search}`, headers })
      if (answer.statusCode !== 200) throw new Error(`status ${answer.statusCode}`)
      return lookAt(answer)
    },
  }
}

export function lookAt(answer: IncomingMessage): Look {
  const lines: StreamLine[] = []
  let seen = 0
  createInterface({ input: answer })
    .on('line', (text) => lines.push(JSON.parse(text)))
    .on('error', () => undefined)
  const describe = (): string => JSON.stringify(lines.slice(-20)).slice(-4_000)
  return {
    lines,
    next: (what, isSo) =>
      waitFor({ what, timeoutMs, describe }, async () => {
        const at = lines.findIndex((line, index) => index >= seen && isSo(line))
        if (at >= 0) seen = at + 1
        return lines[at]
      }),
    hangUp: () => void answer.destroy(),
  }
}
