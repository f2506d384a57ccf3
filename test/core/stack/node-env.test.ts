// Tests the values that skep.node-env gives to tasks.

import t from 'tap'
import { decodeText, encodeText } from '../../../core/base/text.ts'
import { isRedacted, redactTask, withKnownParts } from '../../../core/dispatch/redact-task.ts'
import { nodeEnvFault } from '../../../core/object/node-env.ts'
import { oneOffSpec } from '../../../core/spec/one-off.ts'
import { expandPayload } from '../../../core/template/expand.ts'
import { setNode } from '../machine/support/one-service.ts'
import { everywhere } from './support/fleet.ts'
import { host, LabelledFleet, withEnv } from './support/labelled-fleet.ts'

const web = withEnv(everywhere('good:1'))
const twoShops = () =>
  new LabelledFleet({ a: { site: 'ulm', till: '1' }, b: { site: 'rom', till: '' } })
const waits = ({ cluster }: LabelledFleet) =>
  cluster.view.pendingTasks().map(({ status }) => status.error)

t.test('an invalid list of variables is rejected with the reason', async (t) => {
  t.equal(nodeEnvFault(' A = site , b.c=example.com/x-y'), undefined)
  for (const text of ['SHOP', '=site', 'A=', 'A=b,', '1A=b', 'A=b=c', 'A=$(id)', 'A B=c'])
    t.match(nodeEnvFault(text), 'write VARIABLE=LABEL', text)
  t.match(nodeEnvFault('A=node.labels.site'), 'write A=site')
  t.match(nodeEnvFault('A=b,A=c'), 'A is listed twice')
  t.match(nodeEnvFault(`A=${'b'.repeat(254)}`), '254 characters, but the limit is 253')
  t.match(nodeEnvFault(`${'A=b,'.repeat(32)}A=b`), '33 variables are listed, but the limit is 32')
  t.throws(() => twoShops().deploy({ web: withEnv(web, 'SHOP') }), /skep.node-env/)
})

t.test('in every mode, a task waits for a usable label and starts when it is set', async (t) => {
  for (const mode of [
    { type: 'global' },
    { type: 'global-job' },
    { type: 'replicated', replicas: 1 },
    { type: 'replicated-job', maxConcurrent: 1, totalCompletions: 1 },
  ] as const) {
    const fleet = new LabelledFleet({ a: {} }).settle({
      web: withEnv({ ...web, rest: { mode } }, 'SHOP=constructor'),
    })
    t.match(waits(fleet), [
      'it needs the node label constructor (a: not set); run "agent node update --label-add constructor=VALUE a"',
    ])
    fleet.label('a', { constructor: 'x'.repeat(1_025) })
    t.match(waits(fleet.run(5)), ['1025 characters, but the limit is 1024'])
    fleet.label('a', { constructor: 'a\0' })
    t.match(waits(fleet.run(5)), ['null character'])
    fleet.label('a', { constructor: 'ulm' })
    t.same(fleet.run(5).env(), ['SHOP=ulm'], mode.type)
  }
})

t.test('a value overrides the environment, reaches configs, and is not a template', async (t) => {
  const fleet = new LabelledFleet({ a: { site: '{{.Node.ID}}={{' } })
  fleet.settle({
    web: { ...web, container: { env: ['SHOP=default', 'SHOP', 'SHO={{.Node.ID}}'] } },
  })
  t.same(fleet.env(), ['SHO=a,SHOP={{.Node.ID}}={{'])
  const sources = { secret: () => undefined, config: () => undefined }
  const data = expandPayload(encodeText('{{env "SHOP"}}'), {
    task: fleet.tasksOn('a')[0],
    node: host,
    sources,
  })
  t.equal(decodeText(data), '{{.Node.ID}}={{')
})

t.test(
  'a deploy key without grants can set the label on the service or the container',
  async (t) => {
    for (const entry of [web, { ...everywhere('good:1'), container: { labels: web.labels } }]) {
      const fleet = twoShops()
      t.same(fleet.settle({ web: entry }, { author: fleet.createKey() }).env(), [
        'SHOP=ulm',
        'SHOP=rom',
      ])
    }
  },
)

t.test(
  'other variables replace the tasks, another order does not, and a rollback restores them',
  async (t) => {
    const fleet = twoShops()
      .settle({ web })
      .settle({ web: withEnv(web, 'A=site,B=till') })
    t.same(fleet.env(), ['A=ulm,B=1', 'A=rom,B='])
    const [{ id }] = fleet.tasksOn('a')
    t.equal(fleet.settle({ web: withEnv(web, 'B=till, A=site') }).tasksOn('a')[0].id, id)
    fleet.rollBack(1)
    t.same(fleet.run(30).env(), ['SHOP=ulm', 'SHOP=rom'])
  },
)

t.test('a one-off job gets the variables, except those that its command line sets', async (t) => {
  const { spec } = twoShops()
    .settle({ web: withEnv(web, 'A=site,B=till') })
    .service('web')
  const options = { suffix: 'x', serviceId: '', slot: 0, hasDependencies: false }
  t.equal(
    oneOffSpec(spec, { ...options, container: { env: ['A=own'] } }).labels['skep.node-env'],
    'B=till',
  )
})

t.test('autolock hides the values like other variables', async (t) => {
  const [task] = twoShops().settle({ web }).tasksOn('a')
  const redacted = redactTask(task)
  t.notMatch(JSON.stringify(redacted), 'ulm')
  t.ok(isRedacted(redacted))
  t.same(withKnownParts(redacted, task).nodeEnv, ['SHOP=ulm'])
})

t.test('an older manager prevents the label, and an older worker gets no task', async (t) => {
  const old = twoShops()
  old.cluster.stateLevel = 4
  t.throws(() => old.repair('n1').deploy({ web }), /variables from node labels/)
  const fleet = twoShops()
  fleet.cluster.plugins = fleet.cluster.plugins.filter(({ name }) => name !== 'node-env')
  t.same(fleet.repair('b').settle({ web }).env(), ['SHOP=ulm', ''])
  t.match(waits(fleet), ['the agent is too old'])
})

t.test('a changed node label is reported until the task is replaced', async (t) => {
  const fleet = twoShops().settle({ web })
  t.same(fleet.label('a', { site: 'ulm' }), [])
  t.match(fleet.label('a', {}), [/site was removed.*--label-add site=VALUE a$/])
  const [{ id }] = fleet.tasksOn('a')
  const text =
    'Service shop_web on a still has SHOP="ulm", although the node label site is now "bern". To replace its tasks on that node only, run: agent stack restart --node a -p shop shop_web'
  t.same(fleet.label('a', { site: 'bern' }), [text])
  t.same(fleet.run(30).notes(), [text])
  fleet.cut('a').run(120).cluster.restart('a', { isReboot: true })
  t.same(fleet.run(30).env(), ['SHOP=ulm', 'SHOP=rom'], 'the value survives an offline reboot')
  t.match(fleet.notes().join(), 'after the node has returned')
  fleet.repair('a').run(30).cluster.kill(id, 1)
  t.same(fleet.run(30).env(), ['SHOP=bern', 'SHOP=rom'])
  t.notMatch(fleet.notes().join(), 'SHOP')
  fleet.label('b', { site: 'graz' })
  for (const availability of ['drain', 'active'] as const) setNode(fleet.cluster, 'b', availability)
  t.same(fleet.run(30).env(), ['SHOP=bern', 'SHOP=graz'], 'a drain also replaces the task')
})

t.test('old values on many nodes share a note', async (t) => {
  const site = { site: 'old' }
  const fleet = new LabelledFleet({ a: site, b: site, c: site, d: site })
  fleet.settle({ web: { ...web, task: { ...web.task, restart: { condition: 'none' } } } })
  for (const box of fleet.boxes) fleet.label(box, { site: box })
  t.match(
    fleet.notes().join('\n'),
    /^.*on 3 other nodes.*run: agent stack restart --node a -p shop shop_web$/,
  )
})
