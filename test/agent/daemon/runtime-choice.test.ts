// Tests the choice of runtime by flag, by the previous choice, and by whether Docker is listening.

import { once } from 'node:events'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { chooseRuntime } from '../../../agent/daemon/runtime-choice.ts'
import { Damages } from '../../../agent/storage/damage.ts'
import { realDisk } from '../../../agent/storage/disk.ts'
import { DurableFiles } from '../../../agent/storage/durable-files.ts'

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
  const engine = createServer((socket) => socket.end()).listen(engineSocket)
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
