// Measures the anonymous memory of `agent ui` and the size of the web UI. Only results for the
// executable are meaningful, because running from source also loads a TypeScript compiler. The
// agent is the real API on top of an in-memory cluster.

import { setTimeout as sleep } from 'node:timers/promises'
import { paths } from '../../agent/web-ui/browser/protocol.ts'
import { serviceBody, startCluster } from '../agent/api/api.ts'
import { askPage, openAnswer, openPage, startUi } from '../support/ui.ts'
import { type Measurement, printMeasurements } from './support/measurements.ts'
import { memoryOf } from './support/process-usage.ts'

const seconds = 15
const api = await startCluster()
for (let count = 0; count < 50; count++) {
  const spec = { ...serviceBody(`web${count}`, 20), UpdateConfig: { Monitor: 1e9 } }
  await api.ask('POST', '/services/create', spec)
}
const ui = await startUi(`unix://${api.socket}`)

/** Measures the peak memory while `act` runs and for some seconds afterwards. */
async function memory(what: string, act: () => Promise<unknown>): Promise<Measurement> {
  let most = 0
  const timer = setInterval(() => {
    most = Math.max(most, memoryOf(ui.pid).anonymousBytes)
  }, 100)
  await Promise.all([act(), sleep(seconds * 1_000)])
  clearInterval(timer)
  return { what, value: most / 1e6, unit: 'MB', budget: { of: 'value', max: 30 } }
}

async function pageSize(
  what: string,
  how: { encoding: string; max: number },
): Promise<Measurement> {
  const headers = { 'accept-encoding': how.encoding }
  const answers = await Promise.all(
    [paths.page, paths.style, paths.script].map((path) => askPage(ui.link, { path, headers })),
  )
  const bytes = answers.reduce((sum, one) => sum + Number(one.headers['content-length']), 0)
  return { what, value: bytes / 1e3, unit: 'kB', budget: { of: 'value', max: how.max } }
}

try {
  const page = await openPage(ui.link)
  const measurements = [
    await pageSize('page, minified', { encoding: 'identity', max: 100 }),
    await pageSize('page, in the executable', { encoding: 'gzip', max: 35 }),
    await memory('anonymous, one tab on 1,000 tasks', () => page.look()),
    await memory('the same, and a service is scaled', () =>
      page.ask({ path: paths.run, body: { words: ['service', 'scale', 'web0=40'] } }),
    ),
  ]
  const [{ id: taskId, nodeId, serviceName }] = api.backend.stale().view.all('task')
  const data = Buffer.from(`${'x'.repeat(99)}\n`)
  const entry = { taskId, nodeId, stream: 'stdout', time: '2026-11-22T14:25:07.5Z', data }
  api.backend.logs = async function* (_tasks, _options, { signal }) {
    for (; !signal.aborted; await sleep(100)) yield Array(1_000).fill(entry)
  }
  const flood = { path: `${paths.stream}?logs=${serviceName}`, headers: page.headers }
  measurements.push(
    await memory('the same, and a log of 10,000 lines a second', async () =>
      (await openAnswer(ui.link, flood)).on('error', () => undefined).resume(),
    ),
  )
  printMeasurements('agent ui', measurements)
} finally {
  await ui.stop()
  await api.close()
}
