// Checks that a cluster survives the loss of its manager when a backup is restored on an empty
// machine.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { openCluster } from '../support/cluster.ts'
import { shell } from '../support/one-node.ts'

const cluster = await openCluster(t, { managers: 1, workers: 1, spares: 1 })

t.test('a manager is restored on an empty machine, and the worker keeps running', async (t) => {
  const manager = cluster.agent(0)
  await manager.json({
    method: 'POST',
    path: '/secrets/create',
    body: { Name: 'recipe', Data: Buffer.from('honey').toString('base64') },
  })
  const create = ['service', 'create', '--detach', '--name', 'keeps', '--secret', 'recipe']
  const sleep = [shell, 'sh', '-c', 'trap "exit 0" TERM; sleep 1000000 & wait']
  await cluster.must(0, ...create, '--constraint', 'node.role==worker', ...sleep)
  const [before] = await cluster.awaitRunning('keeps', 1)
  const token = await cluster.must(0, 'token', 'worker', '-q')
  const file = join(manager.host.directory, 'cluster.backup')
  const said = await cluster.must(0, 'backup', file)
  const key = /SWMKEY-1-\S+/.exec(said)?.[0] ?? ''
  t.match(await cluster.cli(0, 'backup', file), { code: 1, stderr: /file already exists/ })
  const keyFile = join(manager.host.directory, 'key')
  writeFileSync(keyFile, key)
  t.match(await cluster.cli(0, 'restore', '--key-file', keyFile, file), {
    code: 1,
    stderr: /this node is part of a cluster/,
  })
  writeFileSync(`${keyFile}.other`, `SWMKEY-1-${'A'.repeat(43)}`)
  writeFileSync(`${file}.cut`, readFileSync(file).subarray(0, -1))
  const verify = (key: string, path: string) =>
    cluster.cli(0, 'restore', '--verify', '--key-file', key, path)
  t.match(await verify(keyFile, file), { code: 0, stdout: /2 nodes, 1 service and 1 secret\./ })
  t.match(await verify(`${keyFile}.other`, file), { code: 1, stderr: /a different key/ })
  t.match(await verify(keyFile, `${file}.cut`), { code: 1, stderr: /truncated/ })

  await manager.kill()
  manager.wipe()
  await manager.start()
  t.match(await verify(keyFile, file), { code: 0 }, 'the machine stays empty for the restore below')
  t.match(await cluster.cli(0, 'restore', '--key-file', `${keyFile}.other`, file), {
    code: 1,
    stderr: /it was created with a different key/,
  })
  t.match(
    await cluster.must(0, 'restore', '--key-file', keyFile, file),
    /\(node \w{25}\) is now the only manager/,
  )
  await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'))
  const [after] = await cluster.awaitRunning('keeps', 1)
  t.equal(after?.ID, before?.ID, 'the task was not restarted')
  t.equal(await cluster.must(0, 'token', 'worker', '-q'), token)

  await cluster.must(0, 'service', 'update', '--detach', '--replicas', '2', 'keeps')
  const tasks = await cluster.awaitRunning('keeps', 2)
  const made = tasks.find(({ ID }) => ID !== before?.ID)
  const read = await cluster.must(0, 'exec', made?.ID ?? '', 'cat', '/run/secrets/recipe')
  t.equal(read, 'honey', 'secrets are restored')
  await manager.restart()
  await cluster.awaitNodes((lines) => lines.every(({ status }) => status === 'Ready'))
})

t.test('a manager that is restored at another address reconnects with the worker', async (t) => {
  const [old, next] = [cluster.agent(0), cluster.agent(2)]
  const file = join(old.host.directory, 'second.backup')
  const key = /SWMKEY-1-\S+/.exec(await cluster.must(0, 'backup', file))?.[0] ?? ''
  const keyFile = join(old.host.directory, 'second.key')
  writeFileSync(keyFile, key)
  const before = (await cluster.running('keeps')).map(({ ID }) => ID)
  t.match(await next.cli('restore', '--key-file', keyFile, file), {
    code: 1,
    stderr: /still running/,
  })
  t.notMatch((await old.cli('status')).stdout, /copy|trust/, 'the cluster is not disturbed')
  await old.kill()
  old.wipe()
  await next.mustCli('restore', '--key-file', keyFile, file)
  const isReady = (lines: readonly { hostname: string; status: string }[]): boolean =>
    lines.some(({ hostname, status }) => hostname === 'n2' && status === 'Ready')
  await cluster.awaitNodes(isReady, { index: 2, timeoutMs: 90_000 })
  const after = await cluster.awaitRunning('keeps', 2, { index: 2 })
  t.same(after.map(({ ID }) => ID).toSorted(), before.toSorted())
  await next.mustCli('leave', '--force')
})
