// Measures the size of the web UI, and its speed in Chromium with 5,000 tasks. With fifty nodes the
// view is collapsed, and with twelve nodes each task is shown by name. Times are the work of the
// browser's main thread: script, style, layout and paint.

import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { bundlePage } from '../../scripts/build/bundle.ts'
import { openBrowserSession } from '../e2e/support/page.ts'
import { fakeNowMs, startFakeAgent } from '../e2e/support/played-agent.ts'
import type { Tab } from '../e2e/support/tab.ts'
import { agentCommand } from '../support/agent.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'

const changes = 20

async function busyMs(tab: Tab): Promise<number> {
  const { metrics } = (await tab.call('Performance.getMetrics')) as {
    metrics: readonly { name: string; value: number }[]
  }
  return 1000 * (metrics.find(({ name }) => name === 'TaskDuration')?.value ?? Number.NaN)
}

/**
 * Waits until the frame that shows the element has been drawn. It does not poll, because polling
 * would add to the measured work.
 */
function awaitDrawn(tab: Tab, selector: string): Promise<void> {
  return tab.run(
    (selector) =>
      new Promise<void>((resolve) => {
        const look = (): void => {
          if (globalThis.document.querySelector(selector) === null) return
          observer.disconnect()
          globalThis.requestAnimationFrame(() => setTimeout(resolve))
        }
        const observer = new globalThis.MutationObserver(look)
        observer.observe(globalThis.document, { subtree: true, childList: true, attributes: true })
        look()
      }),
    selector,
  )
}

const files = bundlePage('agent/web-ui/browser/page.html').map(([, bytes]) => bytes)
const kB = (all: readonly Uint8Array[]): number =>
  all.reduce((sum, { length }) => sum + length, 0) / 1000
const measurements: Measurement[] = [
  { what: 'page, minified', value: kB(files), unit: 'kB', budget: { of: 'value', max: 100 } },
  {
    what: 'page, in the executable',
    value: kB(files.map((bytes) => gzipSync(bytes, { level: 9 }))),
    unit: 'kB',
    budget: { of: 'value', max: 35 },
  },
]

const desk = await openBrowserSession(agentCommand())
try {
  for (const nodes of [50, 12]) {
    const agent = await startFakeAgent(join(desk.directory, `${nodes}.sock`), {
      nodes,
      services: 100,
      replicas: 50,
    })
    const { tab } = await desk.open(agent.url)
    await tab.setScreen({ width: 1280, theme: 'light' })
    await tab.awaitText(/app1/, 'tbody')
    const address = await tab.run(() => globalThis.location.origin)
    await tab.call('Page.navigate', { url: 'about:blank' })
    // The thread's own clock excludes other load on the machine.
    await tab.call('Performance.enable', { timeDomain: 'threadTicks' })
    await tab.call('Page.navigate', { url: address })
    await awaitDrawn(tab, '.spark')
    const firstMs = await busyMs(tab)
    for (let slot = 1; slot <= changes; slot++) {
      agent.change({
        Tasks: { s7: [[`t7-${slot}`, slot, 'n9', fakeNowMs / 1000, { State: 'failed' }]] },
      })
      await awaitDrawn(tab, `[aria-label="app7.${slot}, failed"]`)
    }
    measurements.push(
      { what: `${nodes} nodes, 5,000 tasks: load and first draw`, value: firstMs, unit: 'ms' },
      {
        what: `${nodes} nodes, 5,000 tasks: a change`,
        value: ((await busyMs(tab)) - firstMs) / changes,
        unit: 'ms',
      },
    )
    agent.close()
  }
} finally {
  await desk.close()
}
printMeasurements('Web UI', measurements)
