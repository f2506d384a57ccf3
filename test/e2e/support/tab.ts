// Drives a Chromium tab as a user would: it reads text, presses keys, and sets the screen size and
// theme. It records every console error and every violation of the Content-Security-Policy.

import { waitFor } from '../../support/wait.ts'
import type { Browser, Fields } from './devtools.ts'

export interface Screen {
  readonly width: number
  readonly height?: number
  readonly theme: 'light' | 'dark'
}

/** Accessibility.AXNode of the DevTools protocol. */
interface AccessibleNode {
  readonly nodeId: string
  readonly ignored: boolean
  readonly role?: { readonly value: string }
  readonly name?: { readonly value: string }
  readonly childIds?: readonly string[]
}

const keyCodes = { Tab: 9, Enter: 13, End: 35, Home: 36 } as const
const timeoutMs = 90_000

export async function openTab(browser: Browser, url: string): Promise<Tab> {
  const tab = new Tab(browser, await browser.openTab(['Page', 'Runtime', 'Log', 'Network']))
  await tab.call('Page.navigate', { url })
  return tab
}

export class Tab {
  /** The errors and warnings that the console has shown. */
  readonly errors: string[] = []
  /** The URLs of the requests that are still in progress, keyed by request ID. */
  readonly requests = new Map<unknown, string>()
  readonly #browser: Browser
  readonly #session: string

  constructor(browser: Browser, session: string) {
    this.#browser = browser
    this.#session = session
    browser.listen(({ method, sessionId, params }) => {
      if (sessionId === session) this.#take(method, params)
    })
  }

  call(method: string, params: object = {}): Promise<Fields> {
    return this.#browser.call(method, params, this.#session)
  }

  /**
   * Runs a function in the page. The function can use only its arguments, not the variables of the
   * test.
   */
  async run<T, Values extends unknown[]>(
    work: (...values: Values) => T,
    ...values: Values
  ): Promise<Awaited<T>> {
    const expression = `(${work})(...${JSON.stringify(values)})`
    const asked = { expression, returnByValue: true, awaitPromise: true }
    const { result, exceptionDetails } = await this.call('Runtime.evaluate', asked)
    if (exceptionDetails !== undefined) throw new Error(JSON.stringify(exceptionDetails))
    return (result as { readonly value: Awaited<T> }).value
  }

  /**
   * Returns the visible text of the matching elements, one element on each line, with whitespace
   * collapsed.
   */
  text(selector = 'body'): Promise<string> {
    return this.run((selector) => {
      const all = [...globalThis.document.querySelectorAll<HTMLElement>(selector)]
      // biome-ignore lint/performance/useDomNodeTextContent: only the visible text is wanted
      return all.map(({ innerText }) => innerText.replace(/\s+/g, ' ').trim()).join('\n')
    }, selector)
  }

  awaitText(pattern: RegExp, selector = 'body'): Promise<string> {
    const what = { what: `${pattern} in ${selector}`, timeoutMs, describe: () => this.#describe() }
    return waitFor(what, async () => {
      const text = await this.text(selector)
      return pattern.test(text) ? text : undefined
    })
  }

  /** Navigates to a URL fragment, and waits until the main content matches the pattern. */
  async go(hash: string, pattern: RegExp): Promise<void> {
    await this.run((hash) => {
      if (globalThis.location.hash === hash) return undefined
      globalThis.location.hash = hash
      return new Promise((resolve) => {
        globalThis.addEventListener('hashchange', () => resolve(undefined), { once: true })
      })
    }, hash)
    await this.awaitText(pattern, 'main')
  }

  async setScreen({ width, height = 900, theme }: Screen): Promise<void> {
    const metrics = { width, height, deviceScaleFactor: 1, mobile: false }
    await this.call('Emulation.setDeviceMetricsOverride', metrics)
    await this.call('Emulation.setScrollbarsHidden', { hidden: true })
    const features = [{ name: 'prefers-color-scheme', value: theme }]
    await this.call('Emulation.setEmulatedMedia', { features })
  }

  /** Returns a screenshot in PNG format. */
  async screenshot(): Promise<Buffer> {
    const { data } = await this.call('Page.captureScreenshot')
    return Buffer.from(String(data), 'base64')
  }

  async press(key: keyof typeof keyCodes): Promise<void> {
    const event = { key, code: key, windowsVirtualKeyCode: keyCodes[key] }
    const text = key === 'Enter' ? { text: '\r' } : {}
    await this.call('Input.dispatchKeyEvent', { type: 'keyDown', ...event, ...text })
    await this.call('Input.dispatchKeyEvent', { type: 'keyUp', ...event })
  }

  /** Returns the label or text of the focused element. */
  focused(): Promise<string> {
    return this.run(() => {
      const element = globalThis.document.activeElement
      return element?.getAttribute('aria-label') ?? element?.textContent ?? ''
    })
  }

  /** Presses Tab until the element with the given name has the focus. */
  async tabTo(name: string): Promise<void> {
    for (let presses = 0; (await this.focused()) !== name; presses++) {
      if (presses === 100)
        throw new Error(`the Tab key does not reach ${name}: ${await this.#describe()}`)
      await this.press('Tab')
    }
  }

  /** Moves the focus to the element with the given name, and presses Enter. */
  async choose(name: string): Promise<void> {
    await this.tabTo(name)
    await this.press('Enter')
  }

  /**
   * Returns the accessibility tree as indented roles and names. Adjacent texts are joined on one
   * line.
   */
  async accessibilityTree(): Promise<string> {
    const nodes = (await this.call('Accessibility.getFullAXTree'))['nodes'] as AccessibleNode[]
    const byId = new Map(nodes.map((node) => [node.nodeId, node]))
    const linesOf = (node: AccessibleNode | undefined): readonly string[] => {
      const [role, name] = [node?.role?.value ?? '', node?.name?.value.trim() ?? '']
      if (role === 'StaticText') return name === '' ? [] : [`"${name}"`]
      const inner = (node?.childIds ?? []).flatMap((id) => linesOf(byId.get(id)))
      const joined = inner.join('\n').replace(/(?<=^"[^\n]*)"\n"/gm, ' ')
      const lines = joined === '' ? [] : joined.split('\n')
      if (node?.ignored || /^(generic|none|time|code|paragraph|rowgroup)$/.test(role)) return lines
      if (role === 'row') return [`row ${lines.map((line) => line.trim()).join(', ')}`]
      if (/^(link|button|heading|cell|columnheader|option)$/.test(role))
        return [`${role} "${name}"`]
      return [name === '' ? role : `${role} "${name}"`, ...lines.map((line) => `  ${line}`)]
    }
    return `${linesOf(nodes[0]).join('\n')}\n`
  }

  async #describe(): Promise<string> {
    return [await this.text(), ...this.errors].join('\n')
  }

  #take(method: string, params: Fields): void {
    const { entry, request, requestId } = params as {
      readonly entry?: { readonly level: string; readonly text: string; readonly url?: string }
      readonly request?: { readonly url: string }
      readonly requestId?: string
    }
    if (method === 'Runtime.exceptionThrown' || method === 'Runtime.consoleAPICalled') {
      this.errors.push(JSON.stringify(params))
    }
    if (entry?.level === 'error' || entry?.level === 'warning') {
      this.errors.push(`${entry.text} ${entry.url ?? ''}`)
    }
    if (method === 'Network.requestWillBeSent') this.requests.set(requestId, request?.url ?? '')
    if (/^Network\.loading(Finished|Failed)$/.test(method)) this.requests.delete(requestId)
  }
}
