// Runs the built `agent ui` together with a Chromium that can resolve only the loopback address.

import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import axe from 'axe-core'
import { Daemon } from '../../support/daemon.ts'
import { waitFor } from '../../support/wait.ts'
import { type Browser, openBrowser } from './devtools.ts'
import { findIllegible } from './legibility.ts'
import { openTab, type Tab } from './tab.ts'

export interface OpenPage {
  readonly ui: Daemon
  /** The link that `agent ui` printed. The tab has already used it. */
  readonly link: string
  readonly tab: Tab
}

export interface BrowserSession {
  readonly browser: Browser
  /** A directory for the test's files, which `close` removes. */
  readonly directory: string
  /** Runs `agent ui` against the agent at `host`, and opens its link in a new tab. */
  readonly open: (host: string, ...flags: readonly string[]) => Promise<OpenPage>
  readonly close: () => Promise<void>
}

export async function openBrowserSession(command: readonly string[]): Promise<BrowserSession> {
  const directory = mkdtempSync(join(tmpdir(), 'skep-page-'))
  const browser = await openBrowser(directory, [
    '--host-resolver-rules=MAP * ~NOTFOUND,EXCLUDE 127.0.0.1',
  ])
  const uis: Daemon[] = []
  return {
    browser,
    directory,
    open: async (host, ...flags) => {
      const ui = new Daemon({
        name: 'agent ui',
        enter: [],
        isForked: false,
        logPath: join(directory, `ui-${uis.length}.log`),
        command: [...command, '--host', host, 'ui', '--port', '0', ...flags],
        env: { DISPLAY: '', WAYLAND_DISPLAY: '', SSH_CONNECTION: '', SSH_TTY: '' },
      })
      uis.push(ui)
      process.once('exit', () => ui.signal('SIGKILL'))
      const what = { what: 'link of agent ui', timeoutMs: 60_000, describe: () => ui.log() }
      const link = await waitFor(what, () => /http:\/\/\S+#\S+(?=\n)/.exec(ui.log())?.[0])
      return { ui, link, tab: await openTab(browser, link) }
    },
    close: async () => {
      await Promise.all([browser.close(), ...uis.map((ui) => ui.kill())])
      rmSync(directory, { recursive: true, force: true, maxRetries: 10 })
    },
  }
}

/**
 * Returns the readability problems of the tab's current screen, in both themes and three widths.
 * `SHOTS=DIRECTORY` also saves screenshots.
 */
export async function checkLegibility(tab: Tab, name: string): Promise<readonly string[]> {
  const found: string[] = []
  const directory = process.env['SHOTS']
  for (const width of [320, 390, 1280]) {
    for (const theme of ['dark', 'light'] as const) {
      await tab.setScreen({ width, theme, height: 1400 })
      found.push(
        ...(await tab.run(findIllegible)).map((what) => `${name}, ${theme}, ${width}: ${what}`),
      )
      // axe-core is slow, so it checks one narrow and one wide screen.
      if (width === (theme === 'dark' ? 390 : 1280))
        found.push(
          ...(await findViolations(tab)).map((what) => `${name}, ${theme}, ${width}: ${what}`),
        )
      if (directory === undefined) continue
      mkdirSync(directory, { recursive: true })
      const height = await tab.run(() =>
        Math.ceil(globalThis.document.body.getBoundingClientRect().height),
      )
      await tab.setScreen({ width, theme, height: Math.min(4000, Math.max(480, height)) })
      writeFileSync(join(directory, `${name}-${theme}-${width}.png`), await tab.screenshot())
    }
  }
  return found
}

/** Returns the rules of axe-core that the screen violates, with the offending elements. */
async function findViolations(tab: Tab): Promise<readonly string[]> {
  if (!(await tab.run(() => 'axe' in globalThis)))
    await tab.call('Runtime.evaluate', { expression: axe.source })
  return tab.run(async () => {
    const inPage: typeof axe = Reflect.get(globalThis, 'axe')
    // Preloading would fetch the style sheet again, which the tests would count as a request.
    const { violations } = await inPage.run({ preload: false, resultTypes: ['violations'] })
    return violations.map(
      ({ id, nodes }) => `${id}: ${nodes.map(({ target }) => target).join(', ')}`,
    )
  })
}
