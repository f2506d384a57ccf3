// Tests the choice of runtime by flag, by the previous choice, and by whether Docker is listening.

import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { chooseRuntime } from '../../../agent/daemon/runtime-choice.ts'
import { watchForPodman } from '../../../agent/doctor/podman.ts'
import { Damages } from '../../../agent/storage/damage.ts'
import { realDisk } from '../../../agent/storage/disk.ts'
import { DurableFiles } from '../../../agent/storage/durable-files.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { waitFor } from '../../support/wait.ts'

t.test('Docker is chosen if it is listening, but a cluster member keeps its runtime', async (t) => {
  const stateDirectory = mkdtempSync(join(tmpdir(), 'skep-choice-'))
  t.teardown(() => rmSync(stateDirectory, { recursive: true }))
  const engineSocket = join(stateDirectory, 'docker.sock')
  const logged: string[] = []
  const log = (_level: string, event: string): void => void logged.push(event)
  const disk = realDisk
  const files = new DurableFiles({ disk, damages: new Damages({ disk, log }), log })
  const choose = (isMember: boolean, runtime?: 'docker' | 'embedded'): Promise<string> =>
    chooseRuntime(
      { stateDirectory, engineSocket, ...(runtime === undefined ? {} : { runtime }) },
      { isMember, files, log },
    )
  t.equal(await choose(true), 'docker', 'a member without a recorded runtime uses Docker')
  t.equal(await choose(false), 'embedded', 'no engine')
  const engine = createServer((socket) => socket.resume().end()).listen(engineSocket)
  await once(engine, 'listening')
  t.equal(await choose(true), 'embedded', 'a member keeps the runtime that has its containers')
  t.same(logged, ['runtime.docker-unused'])
  t.equal(await choose(false), 'docker')
  t.equal(await choose(true, 'embedded'), 'embedded', 'the flag overrides the choice')
  const path = join(stateDirectory, 'runtime-kind')
  mkdirSync(join(stateDirectory, 'runtime/images'), { recursive: true })
  for (const text of ['', 'embed', '\0\0\0']) {
    writeFileSync(path, text)
    t.equal(await choose(true), 'embedded', 'the runtime is inferred from the state directory')
  }
  rmSync(path)
  t.equal(await choose(true), 'embedded')
  engine.close()
  await once(engine, 'close')
  t.equal(await choose(true, 'docker'), 'docker')
  t.equal(await choose(true), 'docker', 'a member keeps Docker while Docker is not running yet')
})

t.test("Podman's socket is not chosen, and is reported if the node must use it", async (t) => {
  const stateDirectory = scratchDirectory(t)
  const engineSocket = join(stateDirectory, 'docker.sock')
  const logged: string[] = []
  const log = (_level: string, event: string): void => void logged.push(event)
  const disk = realDisk
  const files = new DurableFiles({ disk, damages: new Damages({ disk, log }), log })
  const config = { stateDirectory, engineSocket }
  const choose = (isMember: boolean) => chooseRuntime(config, { isMember, files, log })
  let header = 'Libpod-Api-Version: 5.4.2'
  const engine = createServer((socket) => {
    socket.once('data', () => socket.end(`HTTP/1.1 200 OK\r\n${header}\r\n\r\nOK`))
  }).listen(engineSocket)
  t.teardown(() => void engine.close())
  await once(engine, 'listening')
  t.equal(await choose(true), 'docker', 'a member keeps the engine that has its containers')
  t.equal(await choose(false), 'embedded')
  t.equal(await choose(true), 'embedded')
  t.notOk(logged.includes('runtime.docker-unused'), 'no node is advised to switch to Podman')
  const explicit = { ...config, runtime: 'docker' } as const
  t.equal(await chooseRuntime(explicit, { isMember: false, files, log }), 'docker')

  let nowMs = 0
  const findings = watchForPodman(engineSocket, { clock: { steadyMs: () => nowMs }, log })
  const finding = await waitFor({ what: 'a finding', timeoutMs: 20_000 }, () => findings()[0])
  t.match(finding, { level: /^limit$/, text: 'is Podman and not Docker' })
  t.equal(logged.at(-1), 'runtime.podman-used')
  header = 'Server: Docker/28.5.2 (linux)'
  nowMs += 3_600_000
  await waitFor({ what: 'no finding', timeoutMs: 20_000 }, () => findings().length === 0)
  t.equal(await choose(false), 'docker')

  const [link, silent] = [join(stateDirectory, 'link.sock'), join(stateDirectory, 'podman.sock')]
  const busy = createServer((socket) => socket.resume()).listen(silent)
  t.teardown(() => void busy.close())
  await once(busy, 'listening')
  symlinkSync(silent, link)
  t.equal(
    await chooseRuntime({ ...config, engineSocket: link }, { isMember: false, files, log }),
    'embedded',
    'a Podman that is too busy to respond is recognized by the target of the link',
  )
})

t.test('a switch names the volumes that stay behind, and the switch back does not', async (t) => {
  const stateDirectory = scratchDirectory(t)
  const logged: unknown[] = []
  const log = (_level: string, _event: string, fields?: object): void => void logged.push(fields)
  const disk = realDisk
  const files = new DurableFiles({ disk, damages: new Damages({ disk, log }), log })
  const folder = '/var/lib/docker/volumes/db/_data'
  const volumes = { db: { folder, hadFiles: true }, empty: { folder } }
  mkdirSync(join(stateDirectory, 'worker'))
  await files.write(join(stateDirectory, 'worker/volumes.json'), JSON.stringify({ volumes }))
  for (const runtime of ['docker', 'embedded', 'docker'] as const)
    await chooseRuntime(
      { stateDirectory, engineSocket: '', runtime },
      { isMember: true, files, log },
    )
  t.strictSame(logged, [{ reason: 'db' }])
})
