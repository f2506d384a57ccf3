// Tests that the web UI can run its own actions and no other commands.

import t from 'tap'
import { type Action, wordsOf } from '../../../../agent/web-ui/browser/protocol.ts'
import { parseAction } from '../../../../agent/web-ui/server/actions.ts'
import { routeTable } from '../../../../agent/web-ui/server/route-table.ts'
import { lookAt, openAnswer, openPage } from '../../../support/ui.ts'
import { waitFor } from '../../../support/wait.ts'
import { runningUi } from './running-ui.ts'

t.test("any command other than the web UI's actions is rejected", async (t) => {
  const lines = [
    ...['service rm web', 'service scale web', 'service scale web=-1', 'service scale web=01'],
    ...['service scale web=1 db=0', 'service scale web=1e3', 'service scale --help=1'],
    ...['service update web', 'service update --force --image=x web', 'service update --force -d'],
    ...[
      'service rollback ..',
      'service rollback a/b',
      'service rollback web=1',
      'service rollback ',
    ],
    ...['stack rollback -d', 'stack rollback shop 01', 'stack rollback -c 1', 'stack rm shop'],
    ...['volume restore data', 'volume restore --node n1 data', 'volume backup --accept-shrink'],
    ...['volume backup --node -x data', 'volume backup --target other data', 'volume backup /a\n'],
    ...['node update --availability pause n1', 'node update --role manager n1'],
    ...[
      '-H unix:///x service rollback web',
      'service rollback web\n',
      'agent service rollback web',
    ],
  ]
  const others = [undefined, 'service rollback web', [], {}, ['service', 'rollback', ['web']]]
  for (const words of [...lines.map((line) => line.split(' ')), ...others]) {
    t.throws(() => routeTable.run.read({ words }), { code: 'bad-request' }, JSON.stringify(words))
  }
})

t.test('the actions on stacks and volumes are accepted', async (t) => {
  const actions: readonly Action[] = [
    { type: 'rollback-stack', stack: 'shop', revision: 12 },
    { type: 'rollback-stack', stack: 'shop' },
    { type: 'restart', stack: 'shop', service: 'shop_web' },
    { type: 'stop', stack: 'shop' },
    { type: 'start', stack: 'shop' },
    { type: 'backup', volume: '/srv/my data' },
    { type: 'backup', volume: 'backup' },
    { type: 'verify', volume: 'data', node: 'n1' },
  ]
  for (const action of actions) t.strictSame(parseAction(wordsOf(action)), action)
})

t.test('each action on a service or node takes effect and streams its output', async (t) => {
  const { link, api, written } = await runningUi(t)
  const page = await openPage(link)
  const run = async (action: Action) => {
    const { text } = await page.ask({ path: '/run', body: { words: wordsOf(action) } })
    const lines = text
      .trim()
      .split('\n')
      .map((line) => JSON.parse(line))
    return { code: lines.at(-1).code, output: lines.map((line) => line.text).join('') }
  }
  const spec = async () => (await api.json('GET', '/services/web')).Spec
  t.match(await run({ type: 'scale', service: 'web', replicas: 3 }), {
    code: 0,
    output: /^web scaled to 3\n.*converged\n$/s,
  })
  t.equal((await spec()).Mode.Replicated.Replicas, 3)
  t.equal((await run({ type: 'rollback', service: 'web' })).code, 0)
  t.equal((await spec()).Mode.Replicated.Replicas, 2)
  t.equal((await run({ type: 'restart', service: 'web' })).code, 0)
  t.equal((await spec()).TaskTemplate.ForceUpdate, 1)
  const [{ ID: node }] = await api.json('GET', '/nodes')
  for (const [type, availability] of [
    ['drain', 'drain'],
    ['activate', 'active'],
  ] as const) {
    t.equal((await run({ type, node })).code, 0)
    t.equal((await api.json('GET', `/nodes/${node}`)).Spec.Availability, availability)
  }
  t.match(await run({ type: 'restart', service: 'no' }), {
    code: 1,
    output: /service no not found/,
  })
  t.match(written.out, 'Running from the web UI: agent service scale web=3\n')
  const removal = await page.ask({ path: '/run', body: { words: ['service', 'rm', 'web'] } })
  t.match(removal, { status: 400, text: /run other commands in a terminal/ })
})

t.test(
  'concurrent commands are limited, and disconnecting frees a slot without cancelling the change',
  async (t) => {
    const { link, api } = await runningUi(t)
    const { headers } = await openPage(link)
    const { ID, Version, Spec } = await api.json('GET', '/services/web')
    const slow = { ...Spec, UpdateConfig: { Monitor: 3_600e9 } }
    await api.ask('POST', `/services/${ID}/update?version=${Version.Index}`, slow)
    const words = ['service', 'update', '--force', 'web']
    const begin = () => openAnswer(link, { path: '/run', headers, body: { words } })
    const looks = []
    for (let count = 0; count < 8; count++) {
      looks.push(lookAt(await begin()))
      await looks[count]?.next('output', () => true)
    }
    t.equal((await begin()).statusCode, 429)
    looks[0]?.hangUp()
    await waitFor(
      { what: 'room', timeoutMs: 60_000 },
      async () => (await begin()).statusCode === 200,
    )
    t.ok((await api.json('GET', '/services/web')).Spec.TaskTemplate.ForceUpdate >= 8)
  },
)
