// Starts Debian's Chromium in headless mode and controls it through the DevTools protocol (JSON
// over a WebSocket).

import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'

export type Fields = Readonly<Record<string, unknown>>

/** An event sent by the browser. `sessionId` identifies the tab. */
export interface ToolsEvent {
  readonly method: string
  readonly sessionId: string
  readonly params: Fields
}

interface Message extends Partial<ToolsEvent> {
  readonly id?: number
  readonly result?: Fields
  readonly error?: { readonly message: string }
}

/**
 * Starts a browser with `profile` as its home directory. The browser trusts the root certificates
 * in .pki/nssdb under that directory.
 */
export async function openBrowser(profile: string, more: readonly string[] = []): Promise<Browser> {
  const flags = [
    ...['--headless', '--disable-gpu', '--disable-quic', '--no-first-run'],
    ...['--disable-background-networking', '--disable-component-update', '--disable-sync'],
    ...(process.getuid?.() === 0 ? ['--no-sandbox'] : []),
    ...more,
    ...['--remote-debugging-port=0', `--user-data-dir=${profile}`, 'about:blank'],
  ]
  const child = spawn('chromium', flags, {
    stdio: ['ignore', 'ignore', 'pipe'],
    env: { ...process.env, TMPDIR: profile, HOME: profile },
  })
  process.once('exit', () => child.kill('SIGTERM'))
  const socket = new WebSocket(await toolsOf(child))
  await once(socket, 'open')
  return new Browser(child, socket)
}

/** Resolves with the DevTools URL, which the browser prints when it is ready. */
function toolsOf(browser: ChildProcess): Promise<string> {
  let text = ''
  return new Promise((resolve, reject) => {
    browser.stderr?.on('data', (chunk: Buffer) => {
      text += chunk
      const address = /DevTools listening on (ws:\S+)/.exec(text)?.[1]
      if (address !== undefined) resolve(address)
    })
    browser.once('error', reject)
    browser.once('exit', (code) => reject(new Error(`chromium exited with ${code}: ${text}`)))
  })
}

export class Browser {
  readonly #child: ChildProcess
  readonly #socket: WebSocket
  readonly #answers = new Map<number, PromiseWithResolvers<Fields>>()
  readonly #listeners: ((event: ToolsEvent) => void)[] = []
  #id = 0

  constructor(child: ChildProcess, socket: WebSocket) {
    this.#child = child
    this.#socket = socket
    socket.addEventListener('message', ({ data }) => this.#take(JSON.parse(String(data))))
  }

  call(method: string, params: object, sessionId?: string): Promise<Fields> {
    const id = ++this.#id
    const answer = Promise.withResolvers<Fields>()
    this.#answers.set(id, answer)
    this.#socket.send(JSON.stringify({ id, method, params, sessionId }))
    return answer.promise
  }

  listen(listener: (event: ToolsEvent) => void): void {
    this.#listeners.push(listener)
  }

  /**
   * Opens an empty tab, enables the events of the given DevTools domains, and returns the tab's
   * session ID.
   */
  async openTab(
    domains: readonly string[],
    options: { newWindow?: boolean } = {},
  ): Promise<string> {
    const { targetId } = await this.call('Target.createTarget', { url: 'about:blank', ...options })
    const { sessionId } = await this.call('Target.attachToTarget', { targetId, flatten: true })
    for (const domain of domains) await this.call(`${domain}.enable`, {}, String(sessionId))
    return String(sessionId)
  }

  async close(): Promise<void> {
    if (this.#child.exitCode !== null || this.#child.signalCode !== null) return
    const ended = once(this.#child, 'exit')
    this.#child.kill('SIGTERM')
    await ended
  }

  #take({ id = 0, method, sessionId = '', params = {}, result = {}, error }: Message): void {
    if (method !== undefined) {
      for (const listener of this.#listeners) listener({ method, sessionId, params })
    }
    const answer = this.#answers.get(id)
    this.#answers.delete(id)
    if (error === undefined) answer?.resolve(result)
    else answer?.reject(new Error(error.message))
  }
}
