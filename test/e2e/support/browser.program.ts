// A browser that looks at pages in turn, again and again until SIGTERM, and prints what a person would
// see there, a line of JSON for each visit: {"url": ..., "text": ...} or {"url": ..., "error": ...}.
//
//   node browser.program.ts PROFILE_FOLDER [--FLAG_OF_CHROMIUM...] URL...
//
// A page by HTTPS has "padlock" too. The folder is the browser's home: it trusts the roots of .pki/nssdb there.
//
// It is Debian's Chromium without a window, spoken to as its own developer tools do (a WebSocket
// with JSON). Each page has a tab of its own.

import { type ChildProcess, spawn } from 'node:child_process'

const visitMsMax = 30_000
const pauseMs = 100
const [profile = '', ...words] = process.argv.slice(2)
const urls = words.filter((word) => !word.startsWith('--'))

const flags = [
  ...['--headless', '--disable-gpu', '--disable-quic', '--no-first-run'],
  ...['--disable-background-networking', '--disable-component-update', '--disable-sync'],
  ...(process.getuid?.() === 0 ? ['--no-sandbox'] : []),
  ...words.filter((word) => word.startsWith('--')),
  ...['--remote-debugging-port=0', `--user-data-dir=${profile}`, 'about:blank'],
]

/** What a click on the padlock shows, and who has answered. */
export interface Padlock {
  /** As the address bar has it: "secure", "insecure-broken". */
  readonly state: string
  readonly issuer: string
  readonly names: readonly string[]
  readonly address: string
  /** "h2", "http/1.1". */
  readonly protocol: string
}

export interface Visit {
  readonly url: string
  readonly text?: string
  readonly padlock?: Padlock
  readonly error?: string
}

/** Network.Response of the DevTools protocol. */
interface PageAnswer {
  readonly remoteIPAddress: string
  readonly protocol: string
  readonly securityDetails?: { readonly issuer: string; readonly sanList: readonly string[] }
}

interface Message {
  readonly id?: number
  readonly method?: string
  readonly sessionId?: string
  readonly params?: {
    readonly type?: string
    readonly response?: PageAnswer
    readonly visibleSecurityState?: { readonly securityState: string }
  }
  readonly result?: Readonly<Record<string, unknown>>
  readonly error?: { readonly message: string }
}

/** The address of its tools, which it prints once it is there. */
function toolsOf(browser: ChildProcess): Promise<string> {
  let text = ''
  return new Promise((resolve, reject) => {
    browser.stderr?.on('data', (chunk: Buffer) => {
      text += chunk
      const address = /DevTools listening on (ws:\S+)/.exec(text)?.[1]
      if (address !== undefined) resolve(address)
    })
    browser.once('error', reject)
    browser.once('exit', (code) => reject(new Error(`chromium ended with ${code}: ${text}`)))
  })
}

class Tools {
  readonly #socket: WebSocket
  readonly #answers = new Map<number, PromiseWithResolvers<Readonly<Record<string, unknown>>>>()
  readonly #loaded = new Map<string, () => void>()
  readonly #pages = new Map<string, PageAnswer>()
  readonly #states = new Map<string, string>()
  #id = 0

  constructor(socket: WebSocket) {
    this.#socket = socket
    socket.addEventListener('message', ({ data }) => this.#take(JSON.parse(String(data))))
  }

  call(
    method: string,
    params: object,
    sessionId?: string,
  ): Promise<Readonly<Record<string, unknown>>> {
    const id = ++this.#id
    const answer = Promise.withResolvers<Readonly<Record<string, unknown>>>()
    this.#answers.set(id, answer)
    this.#socket.send(JSON.stringify({ id, method, params, sessionId }))
    return answer.promise
  }

  async openTab(): Promise<string> {
    const { targetId } = await this.call('Target.createTarget', { url: 'about:blank' })
    const { sessionId } = await this.call('Target.attachToTarget', { targetId, flatten: true })
    for (const domain of ['Page', 'Network', 'Security']) {
      await this.call(`${domain}.enable`, {}, String(sessionId))
    }
    return String(sessionId)
  }

  /** The page as it is shown. */
  async visit(tab: string, url: string): Promise<Visit> {
    const loaded = new Promise<void>((resolve) => this.#loaded.set(tab, resolve))
    const { errorText } = await this.call('Page.navigate', { url }, tab)
    if (errorText !== undefined) throw new Error(String(errorText))
    await loaded
    const expression = 'document.body.innerText'
    const { result } = await this.call('Runtime.evaluate', { expression }, tab)
    const text = String((result as { readonly value?: unknown }).value).trim()
    const page = this.#pages.get(tab)
    if (page?.securityDetails === undefined) return { url, text }
    const { issuer, sanList: names } = page.securityDetails
    const { remoteIPAddress: address, protocol } = page
    const state = this.#states.get(tab) ?? ''
    return { url, text, padlock: { state, issuer, names, address, protocol } }
  }

  #take({ id, method, sessionId = '', params = {}, result = {}, error }: Message): void {
    const { type, response, visibleSecurityState: visible } = params
    if (type === 'Document' && response !== undefined) this.#pages.set(sessionId, response)
    if (visible !== undefined) this.#states.set(sessionId, visible.securityState)
    if (method === 'Page.loadEventFired') this.#loaded.get(sessionId)?.()
    const answer = this.#answers.get(id ?? 0)
    this.#answers.delete(id ?? 0)
    if (error === undefined) answer?.resolve(result)
    else answer?.reject(new Error(error.message))
  }
}

const browser = spawn('chromium', flags, {
  stdio: ['ignore', 'ignore', 'pipe'],
  env: { ...process.env, TMPDIR: profile, HOME: profile },
})
let isEnding = false
process.once('SIGTERM', () => {
  isEnding = true
  browser.removeAllListeners('exit')
  browser.once('exit', () => process.exit(0))
  browser.kill('SIGTERM')
})
const socket = new WebSocket(await toolsOf(browser))
await new Promise((resolve) => socket.addEventListener('open', resolve, { once: true }))
const tools = new Tools(socket)
const tabs: { readonly url: string; readonly tab: string }[] = []
for (const url of urls) tabs.push({ url, tab: await tools.openTab() })

for (;;) {
  for (const { url, tab } of tabs) {
    const late = new Promise<never>((_, reject) => {
      setTimeout(() => reject(new Error(`no page in ${visitMsMax} ms`)), visitMsMax).unref()
    })
    const seen = await Promise.race([tools.visit(tab, url), late]).catch(
      (error: Error): Visit => ({ url, error: error.message }),
    )
    // What our own end has cut short was not seen.
    if (!isEnding) process.stdout.write(`${JSON.stringify(seen)}\n`)
  }
  await new Promise((resolve) => setTimeout(resolve, pauseMs))
}
