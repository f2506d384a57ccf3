// Runs a browser that visits the given pages in a loop until SIGTERM. For each visit it prints the
// visible text as one line of JSON: {"url": ..., "text": ...} or {"url": ..., "error": ...}.
//
//   node browser.program.ts PROFILE_FOLDER [--FLAG_OF_CHROMIUM...] URL...
//
// For an HTTPS page, the line also has a "padlock" field. The profile directory is the browser's
// home directory, and the browser trusts the root certificates in its .pki/nssdb. Each page has its
// own tab.

import { openBrowser } from './devtools.ts'

const visitMsMax = 30_000
const pauseMs = 100
const [profile = '', ...words] = process.argv.slice(2)
const urls = words.filter((word) => !word.startsWith('--'))
const flags = words.filter((word) => word.startsWith('--'))

/** The security details of an HTTPS page, and the address of the server. */
export interface Padlock {
  /** The security state in the address bar, such as "secure" or "insecure-broken". */
  readonly state: string
  readonly issuer: string
  readonly names: readonly string[]
  readonly address: string
  /** The HTTP protocol, such as "h2" or "http/1.1". */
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

interface Params {
  readonly type?: string
  readonly response?: PageAnswer
  readonly visibleSecurityState?: { readonly securityState: string }
}

const loaded = new Map<string, () => void>()
const pages = new Map<string, PageAnswer>()
const states = new Map<string, string>()

/** Loads the page in the tab and returns its visible text and security details. */
async function visit(tab: string, url: string): Promise<Visit> {
  const isLoaded = new Promise<void>((resolve) => loaded.set(tab, resolve))
  const { errorText } = await browser.call('Page.navigate', { url }, tab)
  if (errorText !== undefined) throw new Error(String(errorText))
  await isLoaded
  const expression = 'document.body.innerText'
  const { result } = await browser.call('Runtime.evaluate', { expression }, tab)
  const text = String((result as { readonly value?: unknown }).value).trim()
  const page = pages.get(tab)
  if (page?.securityDetails === undefined) return { url, text }
  const { issuer, sanList: names } = page.securityDetails
  const { remoteIPAddress: address, protocol } = page
  const state = states.get(tab) ?? ''
  return { url, text, padlock: { state, issuer, names, address, protocol } }
}

const opening = openBrowser(profile, flags)
let isEnding = false
process.once('SIGTERM', async () => {
  isEnding = true
  await (await opening).close()
  process.exit(0)
})
const browser = await opening
browser.listen(({ method, sessionId, params }) => {
  const { type, response, visibleSecurityState: visible } = params as Params
  if (type === 'Document' && response !== undefined) pages.set(sessionId, response)
  if (visible !== undefined) states.set(sessionId, visible.securityState)
  if (method === 'Page.loadEventFired') loaded.get(sessionId)?.()
})
const tabs: { readonly url: string; readonly tab: string }[] = []
for (const url of urls)
  tabs.push({ url, tab: await browser.openTab(['Page', 'Network', 'Security']) })

for (;;) {
  for (const { url, tab } of tabs) {
    const late = new Promise<never>((_, reject) => {
      setTimeout(() => reject(new Error(`no page in ${visitMsMax} ms`)), visitMsMax).unref()
    })
    const seen = await Promise.race([visit(tab, url), late]).catch(
      (error: Error): Visit => ({ url, error: error.message }),
    )
    // A visit that our own shutdown interrupted is not reported.
    if (!isEnding) process.stdout.write(`${JSON.stringify(seen)}\n`)
  }
  await new Promise((resolve) => setTimeout(resolve, pauseMs))
}
