// Tests the web UI in Chromium, served by the built `agent ui`, against a fake agent. These tests
// need many nodes, a full day of history, or identical text on every run. `REWRITE=1` regenerates
// page-accessibility.txt; review the diff afterwards.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { createRouter } from '../../../agent/api/http/router.ts'
import { routes } from '../../../agent/api/routes.ts'
import { agentCommand } from '../../support/agent.ts'
import { waitFor } from '../../support/wait.ts'
import { findIllegible } from '../support/legibility.ts'
import { checkLegibility, openBrowserSession } from '../support/page.ts'
import { fakeNowMs, type Size, startFakeAgent } from '../support/played-agent.ts'

const desk = await openBrowserSession(agentCommand())
t.teardown(desk.close)
let played = 0

async function open(t: Test, size: Size) {
  const agent = await startFakeAgent(join(desk.directory, `${++played}.sock`), size)
  t.teardown(agent.close)
  const { tab, link, ui } = await desk.open(agent.url)
  await tab.setScreen({ width: 1280, theme: 'light' })
  await tab.awaitText(/38\/s/, 'tbody')
  return { agent, tab, link, ui }
}

t.test(
  'a screen reader gets headings, lists, tables and a text summary of each chart',
  async (t) => {
    const { tab } = await open(t, { nodes: 3, services: 1, replicas: 3 })
    const trees: string[] = []
    for (const [hash, last] of [
      ['#/', /was lost with/],
      ['#/service/app1', /Now: 38\/s.*edge-3 down.*Update policy/],
      ['#/node/edge-3', /Now: 2 MB\/s.* down/],
    ] as const) {
      await tab.go(hash, last)
      trees.push(await tab.accessibilityTree())
      t.same(await checkLegibility(tab, `played-${hash.split('/')[1]}`), [])
    }
    // Times are masked, because the clock advances during the test.
    const tree = trees
      .join('\n')
      .replace(/"03:\d\d:\d\d"/g, '"CLOCK"')
      .replace(/Peak (.*?) at (\d\d):\d\d/g, 'Peak $1 at $2:MM')
      .replace(/\b(1[4-9]|2\d) min/g, 'N min')
    const path = join(import.meta.dirname, 'page-accessibility.txt')
    if (process.env['REWRITE'] === '1') writeFileSync(path, tree)
    t.equal(tree, readFileSync(path, 'utf8'))
    t.match(
      await tab.text('header time'),
      /^03:\d\d:\d\d$/,
      "the clock shows the cluster's time and time zone",
    )
    t.match(
      await tab.text('.wrong time'),
      /^\d\d min$/,
      "ages are computed from the cluster's time",
    )
    t.same(tab.errors, [])
  },
)

t.test(
  'with fifty nodes, only nodes with problems get a row, and the map names all of them',
  async (t) => {
    const { agent, tab } = await open(t, { nodes: 50, services: 100, replicas: 50 })
    t.equal(await tab.text('.map .name a'), 'edge-3')
    t.equal((await tab.text('.mini span')).split('\n').length, 50)
    agent.change({ Tasks: { s7: [['t7-1', 1, 'n40', fakeNowMs / 1000, { State: 'failed' }]] } })
    await tab.awaitText(/^edge-3\nedge-40$/, '.map .name a')
    t.equal(await tab.text('.task.is-bad'), 'app7.1')
    t.match(
      await tab.text('tbody tr'),
      /^app7 failed/,
      'the service with a failed task is listed first',
    )
    t.same(await checkLegibility(tab, 'fifty'), [])
    t.same(tab.errors, [])
  },
)

t.test(
  'the test helpers detect low contrast, horizontal scrolling and policy violations',
  async (t) => {
    const { tab } = await open(t, { nodes: 2, services: 1, replicas: 1 })
    await tab.run(() => {
      const { document } = globalThis
      document.querySelector('h1')?.style.setProperty('color', '#777')
      document.querySelector('main')?.style.setProperty('min-width', '2000px')
      document.body.setAttribute('style', 'color: red')
    })
    t.match(await tab.run(findIllegible), [/^html .* scrolls sideways$/s, /^h1 .* has 4\.48:1$/])
    t.match(
      await waitFor({ what: 'error', timeoutMs: 60_000 }, () => tab.errors[0]),
      /Content Security Policy/,
    )
  },
)

t.test(
  'a used link still works in the browser that has the key, and shows other browsers a remedy',
  async (t) => {
    const { tab, link } = await open(t, { nodes: 2, services: 1, replicas: 1 })
    const openAnew = async (pattern: RegExp): Promise<string> => {
      await tab.call('Page.navigate', { url: 'about:blank' })
      await tab.call('Page.navigate', { url: link })
      return tab.awaitText(pattern)
    }
    await openAnew(/Nodes and tasks/)
    await tab.run(() => globalThis.localStorage.clear())
    t.match(
      await openAnew(/Not connected/),
      /press Enter in the terminal where agent ui is running/,
    )
  },
)

t.test("a service's screen shows its notes, and a stack's headline names the stack", async (t) => {
  const { agent, tab } = await open(t, { nodes: 2, services: 2, replicas: 1 })
  await tab.go('#/service/app1', /Update policy/)
  const ServiceNotes = [1, 2].map((at) => ({
    ServiceID: `s${at}`,
    Text: `app${at} is unreachable.`,
  }))
  const Cluster = {
    Name: 'berlin',
    Scope: 'cluster',
    AnsweredBy: 'edge-1',
    UtcOffsetMs: 0,
  } as const
  // Each screen opens its own stream, which misses the changes that were sent before.
  const show = (text: string) =>
    waitFor({ what: text, timeoutMs: 60_000 }, async () => {
      agent.change({ Cluster: { ...Cluster, Stack: 'shop', ServiceNotes }, Conditions: [] })
      const shown = await tab.text('main')
      return shown.includes(text) && shown
    })
  t.notMatch(await show('app1 is unreachable'), 'app2 is unreachable')
  t.same(await checkLegibility(tab, 'notes'), [])
  await tab.go('#/', /Nodes and tasks/)
  await show('No problems in stack shop')
})

t.test('a disconnected tab does not claim to check the effect of an action', async (t) => {
  const { tab, ui } = await open(t, { nodes: 2, services: 1, replicas: 1 })
  await tab.go('#/service/app1', /Now: 38\/s/)
  await ui.stop()
  await tab.awaitText(/This data is \d+ s old/, '.notice')
  await tab.choose('Restart')
  t.notMatch(await tab.awaitText(/web UI is disconnected/, '#panel'), 'Checking')
})

t.test('the axis labels of a chart are round and lie outside the plot', async (t) => {
  const { tab } = await open(t, { nodes: 3, services: 1, replicas: 3 })
  await tab.go('#/service/app1', /Now: 38\/s/)
  t.same((await tab.text('.plot .y')).split('\n'), [
    '200 %',
    '0',
    '500 MB',
    '0',
    '5 MB/s',
    '0',
    '200/s',
    '0',
  ])
  const overlapping = await tab.run(
    () =>
      [...globalThis.document.querySelectorAll('.plot > span:not(.hide)')].filter((label) => {
        const [box, plot] = [label, label.parentElement ?? label].map((each) =>
          each.getBoundingClientRect(),
        )
        return box && plot && box.right > plot.left && box.bottom > plot.top
      }).length,
  )
  t.equal(overlapping, 0)
})

t.test('the navigation leads to stacks, volumes, domains and the help', async (t) => {
  const { tab } = await open(t, { nodes: 3, services: 1, replicas: 3 })
  for (const [name, pattern] of [
    ['Stacks', /There are no stacks yet/],
    ['Volumes', /No volumes were found/],
    [
      'Domains',
      /<b>old<\/b> has an expired certificate Supplied in a secret 2020-11-10 expired shop.* ACME server 2021-01-12 in 61 days/,
    ],
    ['Help', /docs\/ directory.*agent COMMAND --help.*Colours.*Actions/],
  ] as const) {
    await tab.choose(name)
    await tab.awaitText(pattern, 'main')
    t.match(await tab.text('header .bar'), /^Skep berlin .* Help$/)
    t.same(await checkLegibility(tab, `played-${name.toLowerCase()}`), [])
  }
  t.same(tab.errors, [])
})

t.test('a command is copied with and without the Clipboard API', async (t) => {
  const { tab } = await open(t, { nodes: 3, services: 1, replicas: 3 })
  await desk.browser.call('Browser.grantPermissions', {
    permissions: ['clipboardReadWrite', 'clipboardSanitizedWrite'],
  })
  await tab.call('Emulation.setFocusEmulationEnabled', { enabled: true })
  const copy = async (): Promise<string> => {
    await tab.choose('Copy')
    await tab.awaitText(/^Copied$/, '.copy')
    return tab.run(() => {
      Reflect.deleteProperty(globalThis.navigator, 'clipboard')
      return globalThis.navigator.clipboard.readText()
    })
  }
  await tab.go('#/events', /Copy/)
  t.equal(await copy(), 'agent events --tasks --since 24h')
  await tab.go('#/stacks', /Copy/)
  await tab.run(
    () =>
      void Object.defineProperty(globalThis.navigator, 'clipboard', {
        value: undefined,
        configurable: true,
      }),
  )
  t.equal(await copy(), 'agent stack deploy -c compose.yaml NAME')
  t.same(tab.errors, [])
})

t.test("a node's charts end at its capacity, and can show the last hour", async (t) => {
  const { tab } = await open(t, { nodes: 3, services: 1, replicas: 3 })
  await tab.go('#/node/edge-1', /Last 24 hours.*Now: 48 GB/)
  t.match(await tab.text('.plot .y'), /^100 %\n0\n8\.2 GB\n0\n118 GB\n/)
  await tab.choose('Show last hour')
  await tab.awaitText(/^Last hour$/m, 'h2')
})

for (const [rights, buttons] of [
  [{ Role: 'read' }, ''],
  [{ Role: 'deploy', Stack: 'shop' }, '\u2212\n+\nRestart\nRoll back'],
] as const) {
  t.test(
    `the role ${rights.Role} gets only the buttons and requests that it may use`,
    async (t) => {
      const { agent, tab } = await open(t, { nodes: 3, services: 1, replicas: 3, rights })
      await tab.go('#/service/app1', /Update policy/)
      t.equal(await tab.text('.actions button'), buttons)
      await tab.go('#/node/edge-1', /Tasks/)
      t.equal(await tab.text('.actions button'), '')
      await tab.go('#/volumes', /No volumes were found/)
      await tab.go('#/domain/shop.example.com', /give it the label skep.host.log=true/)
      await tab.go('#/access', /Only an administrator/)
      t.notMatch(await tab.text('nav'), 'Access')
      const findRoute = createRouter(routes)
      const refused = [...agent.paths].filter((path) => {
        const role = routes.find((route) => route === findRoute('GET', path)?.route)?.role
        return role !== 'any' && role !== rights.Role
      })
      t.same([...refused, ...tab.errors], [])
    },
  )
}
