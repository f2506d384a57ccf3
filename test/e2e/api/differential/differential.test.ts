// Sends the same requests to a real Docker and to Skep, and compares the whole responses and events.
// Every parameter that a request does not set is sent empty. exceptions.ts lists the intended
// differences.
//
//   n1   Docker, and later Docker Swarm: the reference
//   n2   Skep with the built-in runtime
//   n3   Skep with Docker, next to a Swarm that has not been removed yet

import t, { type Test } from 'tap'
import { engineRoot } from '../../../../scripts/lab/engines.ts'
import { startAgent } from '../../../support/agent.ts'
import { compareFields, type Exception, Recorder } from '../../../support/api-comparison.ts'
import { startEngine } from '../../../support/engine.ts'
import { openLab } from '../../../support/lab.ts'
import { crawl, objectKinds } from './crawl.ts'
import { overlayExceptions, runtimeExceptions } from './exceptions.ts'
import { recordOverlay } from './overlay.ts'
import { recordPortainer } from './portainer.ts'
import { importProbe, recordEngine } from './requests.ts'

const lab = await openLab({ hosts: 3, root: await engineRoot('trixie') })
t.teardown(() => lab.close())

async function record(
  { socket, host }: { readonly socket: string; readonly host: { name: string; address: string } },
  { hasEngine }: { readonly hasEngine: boolean },
): Promise<Recorder> {
  const api = new Recorder(socket)
  api.replace(`"${host.name}"`, '"<hostname>"')
  api.name((await api.must('GET /info')).DockerRootDir, 'root')
  if (hasEngine) await recordEngine(api)
  const body = { ListenAddr: '0.0.0.0:2377', AdvertiseAddr: host.address }
  await api.must('POST /swarm/init', { body })
  await importProbe(api)
  await recordPortainer(api, await recordOverlay(api))
  return api
}

/** Swarm's network takes the overlay's name, so that the helper network gets another name. */
async function startNextToSwarm() {
  const host = lab.host(2)
  const engine = await startEngine(host)
  const swarm = new Recorder(engine.socket)
  const body = { ListenAddr: '127.0.0.1:2378', AdvertiseAddr: '127.0.0.1:2378', DataPathPort: 4790 }
  await swarm.must('POST /swarm/init', { body })
  await swarm.must('POST /networks/create', { body: { Name: 'mesh', Driver: 'overlay' } })
  return await startAgent(host, { engine })
}

const [docker, embedded, onDocker] = await Promise.all([
  startEngine(lab.host(0)).then((engine) => record(engine, { hasEngine: true })),
  startAgent(lab.host(1)).then((agent) => record(agent, { hasEngine: true })),
  startNextToSwarm().then((agent) => record(agent, { hasEngine: false })),
])

function compare(t: Test, skep: Recorder, steps: RegExp, exceptions: readonly Exception[]): void {
  const fields = { docker: docker.fields(steps), skep: skep.fields(steps) }
  const { unexplained, unused } = compareFields(fields, exceptions)
  t.same(unexplained, [], 'every difference is intended')
  t.same(unused, [], 'every exception still applies')
}

t.test('the built-in runtime responds like Docker', async (t) => {
  compare(t, embedded, /^/, runtimeExceptions)
})

t.test('a node with Docker shows overlays like Swarm', async (t) => {
  compare(t, onDocker, /^(overlay|portainer)/, overlayExceptions)
})

for (const [runtime, api] of Object.entries({
  'the built-in runtime': embedded,
  Docker: onDocker,
})) {
  t.test(
    `every ID and name that a route returns is valid in the others, with ${runtime}`,
    async (t) => {
      await api.must('POST /containers/late/exec', { body: { Cmd: ['true'] } })
      t.same(await crawl(api), { broken: [], kinds: objectKinds })
    },
  )
}
