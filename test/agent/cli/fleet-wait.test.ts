// Tests how long a deployment waits for single boxes, and which of their failures make it exit with an error.

import t from 'tap'
import { nodeError, waitOnFleet } from '../../../agent/cli/stacks/fleet-wait.ts'
import { formatHistory } from '../../../core/stack/history-json.ts'
import { Shops, shop } from '../../core/stack/support/shops.ts'
import { app, first, opened } from '../../core/stack/support/sites.ts'

for (const [what, start, schema, options, isError] of [
  ['has fallen back', 'b web 2', 1, {}, false],
  ['has failed its migration', 'b job 2', 2, {}, false],
  ['serves nothing', 'b web 2', 2, {}, true],
  ['has fallen back in a pilot', 'b web 2', 1, { only: ['node.id!=c'] }, true],
]) {
  t.test(`a box that ${what} causes ${isError ? 'an error' : 'a warning'}`, async (t) => {
    const { fleet } = new Shops()
      .settle(shop(1))
      .fail(start)
      .settle(shop(2, { schema }), options)
      .run(30)
    t.equal(fleet.Counts.failed, 1)
    t.equal(nodeError(fleet) !== undefined, isError)
  })
}

t.test('a failed box that has gone offline causes only a warning', async (t) => {
  const shops = new Shops().settle(shop(1)).fail('b web 2').settle(shop(2)).run(30)
  const { fleet } = shops.cut('b').run(60)
  t.same([fleet.Counts.failed, nodeError(fleet)], [1, undefined])
})

/** Deploys a new secret for the box b, and waits for that deployment in virtual time. */
async function deploySecret(value: string, timeout: string, tasks: readonly object[] = []) {
  const sites = opened()
  const { cluster } = sites
  sites.deploy(app(), sites.values({ ...first, b: value }))
  let output = ''
  const out = {
    write: (text) => {
      output += text?.text ?? text
    },
  }
  const io = {
    env: {},
    stdout: out,
    stderr: out,
    now: () => cluster.nowMs,
    onInterrupt: () => () => undefined,
    sleep: async (ms: number) => cluster.advance(ms),
  }
  const get = async (path: string) => {
    if (path === '/services') return [{ ID: 'web', Spec: { Name: 'web' } }]
    if (path === '/tasks') return tasks
    if (path === '/nodes') return []
    if (path.endsWith('nodes')) return sites.fleet
    return path.endsWith('history')
      ? formatHistory(cluster.view, sites.history, { shown: String })
      : []
  }
  const context = { flags: { text: () => timeout }, io, api: { get } }
  const { errors } = await waitOnFleet(context, { stack: 'shop', revision: 2, ids: ['web'] }, {})
  return { error: errors.join(), output, mounted: sites.mounted() }
}

for (const [what, value, timeout, expected] of [
  ['works', 'b2', '', { error: /^$/, mounted: 'key=b2' }],
  ['starts slowly', 'slow', '', { error: /^$/, mounted: 'key=slow' }],
  ['starts too slowly', 'slow', '10s', { error: 'not ready within 10s', output: /trial yet on b/ }],
  ['crashes the program', 'crash', '', { error: 'has failed on b' }],
  ['is rejected', 'broken', '', { error: /^$/, output: /stays in use on b/, mounted: 'key=b1' }],
]) {
  t.test(`a deployment reports a box's new secret that ${what}`, async (t) => {
    t.match(await deploySecret(value, timeout), expected)
  })
}

t.test('a deployment does not report a failure of the version that it has repaired', async (t) => {
  const task = (State: string, Image: string) => ({
    ServiceID: 'web',
    NodeID: 'a',
    Spec: { ContainerSpec: { Image } },
    Status: { State, Err: 'no image', Timestamp: '2100-01-01T00:00:00Z' },
  })
  const outputAfter = async (image: string) =>
    (await deploySecret('b2', '', [task('rejected', image), task('running', 'new')])).output
  t.notMatch(await outputAfter('old'), /has failed/)
  t.match(await outputAfter('new'), /has failed/)
})
