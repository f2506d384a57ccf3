// Tests the previews of the web UI's actions, and the revisions of a stack, against the real API.

import t, { type Test } from 'tap'
import type { Preview, RevisionList } from '../../../../agent/web-ui/browser/details.ts'
import { type Action, wordsOf } from '../../../../agent/web-ui/browser/protocol.ts'
import { openPage } from '../../../support/ui.ts'
import { type Json, learnLevel, serviceBody } from '../../api/api.ts'
import { runningUi } from './running-ui.ts'

async function open(t: Test) {
  const { link, api } = await runningUi(t)
  await learnLevel(api, 4)
  const page = await openPage(link)
  const read = async (path: string, body?: object): Promise<string> => {
    const { text } = await page.ask({ path, ...(body && { body }) })
    t.notMatch(text, 'hunter2', path)
    return text
  }
  return {
    api,
    read,
    preview: async (action: Action): Promise<Preview> =>
      JSON.parse(
        await read(`/preview?words=${encodeURIComponent(JSON.stringify(wordsOf(action)))}`),
      ),
    update: async (name: string, change: (spec: Json) => void): Promise<void> => {
      const { Version, Spec } = await api.json('GET', `/services/${name}`)
      change(Spec)
      await api.ask('POST', `/services/${name}/update?version=${Version.Index}`, Spec)
    },
  }
}

function withVolume(name: string, replicas: number, Source: string): Json {
  const spec = serviceBody(name, replicas)
  spec.TaskTemplate.ContainerSpec.Mounts = [{ Type: 'volume', Source, Target: '/data' }]
  return spec
}

const scale = (service: string, replicas: number): Action => ({ type: 'scale', service, replicas })
const safe = { risks: { length: 0 }, refusals: { length: 0 } }

t.test("the preview of scaling has the scheduler's decision, and changes nothing", async (t) => {
  const { api, preview, update } = await open(t)
  t.match(await preview(scale('web', 4)), { ...safe, effects: [/^web\.3 and web\.4 start on /] })
  t.match(await preview(scale('web', 1)), { ...safe, effects: [/^web\.2 stops after/] })
  t.match(await preview(scale('web', 0)), { risks: [/stops the last task/] })
  t.match(await preview(scale('web', 999_999)), { refusals: [/from 0 to 1002/] })
  t.match(await preview(scale('gone', 1)), { refusals: [/not found/] })
  t.equal((await api.json('GET', '/tasks')).length, 2)
  await update('web', (spec) => {
    spec.TaskTemplate.Placement = { MaxReplicas: 2 }
  })
  t.match(await preview(scale('web', 3)), { effects: [/^web\.3 stays pending: .*max replicas/] })
})

t.test('a second writer is a risk unless the volume is shared, and can be stopped', async (t) => {
  const { api, preview, update } = await open(t)
  await api.ask('POST', '/services/create', withVolume('db', 1, 'data'))
  const writers = { risks: [/^Several tasks would write to volume data/] }
  t.match(await preview(scale('db', 2)), writers)
  const setReplicas = (Replicas: number) =>
    update('db', (spec) => {
      spec.Mode.Replicated = { Replicas }
    })
  await setReplicas(2)
  t.match(await preview(scale('db', 1)), safe)
  await setReplicas(1)
  t.match(await preview({ type: 'rollback', service: 'db' }), writers)
  await update('db', (spec) => {
    spec.Labels['skep.volume.shared'] = 'true'
  })
  t.match(await preview(scale('db', 2)), safe)
  await api.ask('POST', '/services/create', withVolume('shard', 2, 'shard{{.Task.Slot}}'))
  t.match(await preview(scale('shard', 3)), safe)
  t.match(await preview(scale('shard', 1)), { risks: [/loses access to that data/] })
})

t.test('a risk does not hide that a rollback removes access control', async (t) => {
  const { preview, update } = await open(t)
  await update('web', (spec) => {
    spec.Mode.Replicated = { Replicas: 0 }
  })
  await update('web', (spec) => {
    spec.Mode.Replicated = { Replicas: 1 }
    spec.Labels = { 'traefik.http.routers.a.middlewares': 'sso' }
  })
  t.match(await preview({ type: 'rollback', service: 'web' }), {
    risks: [/stops the last task/],
    warnings: [/who can reach it/, /--image/],
  })
})

t.test('draining the only node is a risk', async (t) => {
  const { api, preview } = await open(t)
  const [{ ID: node }] = await api.json('GET', '/nodes')
  t.match(await preview({ type: 'drain', node }), { risks: [/^No other node can take over web/] })
  t.equal((await api.json('GET', `/nodes/${node}`)).Spec.Availability, 'active')
})

t.test("neither the preview nor the output of a service's rollback has credentials", async (t) => {
  const { preview, read, update } = await open(t)
  const action = { type: 'rollback', service: 'web' } as const
  t.match(await preview(action), { refusals: [/no previous version/] })
  await update('web', (spec) => {
    spec.TaskTemplate.ContainerSpec.Args = ['-p', 'hunter2']
  })
  t.match(await preview(action), {
    ...safe,
    effects: [/rolling update, 1 at a time/],
    changes: [{ details: ['TaskTemplate.ContainerSpec.Args: changed'] }],
  })
  t.match(await read('/run', { words: wordsOf(action) }), 'Args: changed')
})

t.test('a stack has revisions with differences, and can be rolled back', async (t) => {
  const { api, preview, read } = await open(t)
  const deploy = async (names: readonly string[], container: object): Promise<void> => {
    const Services = names.map((Name) => ({
      Spec: {
        Name,
        Labels: { 'com.docker.stack.namespace': 'shop' },
        TaskTemplate: { ContainerSpec: container },
        UpdateConfig: { Monitor: 1e6 },
      },
    }))
    t.equal((await api.ask('POST', '/skep/stacks/shop/deploy', { Services })).status, 200)
  }
  const revisions = async (): Promise<RevisionList> =>
    JSON.parse(await read('/revisions?stack=shop'))
  t.match(await revisions(), { revisions: { length: 0 }, problem: /nothing found in stack/ })
  await deploy(['shop_web'], { Image: 'web:1' })
  await deploy(['shop_web', 'shop_db'], { Image: 'web:2', Env: ['KEY=hunter2'], Args: ['hunter2'] })
  const details = [/Args: changed$/, /Image: "web:1" -> "web:2"$/, /Env: KEY$/]
  const [second, first] = (await revisions()).revisions
  t.match(first, { number: 1, isCurrent: false, changes: undefined })
  t.match(
    second?.changes?.toSorted((a, b) => a.title.localeCompare(b.title)),
    [{ title: 'Adds service shop_db' }, { title: 'Updates service shop_web', details }],
  )
  const action = { type: 'rollback-stack', stack: 'shop', revision: 1 } as const
  t.match(await preview(action), {
    ...safe,
    changes: [{ title: 'Removes service shop_db' }, { details: [/Args/, /Image/, /Env: KEY$/] }],
  })
  t.match(await preview({ ...action, revision: 9 }), { refusals: [/has no revision 9/] })
})

t.test("the preview of scaling a stack's service leads to its Compose file", async (t) => {
  const { api, preview } = await open(t)
  const Labels = { 'com.docker.stack.namespace': 'shop' }
  await api.ask('POST', '/services/create', { ...serviceBody('shop_web'), Labels })
  await api.ask('POST', '/services/create', serviceBody('plain'))
  const adviceFor = async (name: string) => (await preview(scale(name, 2))).effects.at(-1)
  t.match(await adviceFor('shop_web'), /set deploy.replicas to 2 .* "agent stack deploy"/)
  t.notMatch(await adviceFor('plain'), 'deploy')
})
