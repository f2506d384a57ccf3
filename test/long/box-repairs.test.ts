// Repairs the boxes of a fleet from its manager. The box n2 uses Docker, and the others use the built-in runtime.

import { existsSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { onEachBox, openReleaseSite, Project } from '../e2e/support/release-site.ts'
import { importImage, shellImage } from '../support/images/images.ts'
import { waitFor } from '../support/wait.ts'

const cluster = await openReleaseSite(t)
const { lab } = cluster
const manager = cluster.agent(0)
const shop = new Project(cluster, 'shop')
const must = (line: string, ...rest: string[]) => manager.mustCli(...line.split(' '), ...rest)
const status = async () => (await manager.cli('status')).stdout.replace(/\s+/g, ' ')
const until = <T>(what: string, check: () => T | Promise<T>) =>
  waitFor({ what, timeoutMs: 180_000, everyMs: 500, describe: status }, check)
const awaitNodes = (states: string) =>
  until(
    states,
    async () => (await must('node ls --format {{.Status}}')).split('\n').join() === states,
  )

const script = `httpd -p 80 -h /www; cat /run/secrets/key >/www/index.html
  until [ -e /log/crash-$$BOX ]; do sleep 0.2; done; rm /log/crash-$$BOX; echo last words >&2; exit 3`
const fields = {
  ports: ['8080:80'],
  secrets: ['key'],
  deploy: { update_config: { monitor: '1s' } },
}
writeFileSync(join(lab.directory, 'shop/key'), 'key')
await shop.mustDeploy({
  ...onEachBox,
  services: { pos: shop.program('v1', script, fields) },
  secrets: { key: { file: './key' } },
})
await shop.awaitServing(8080, 'key key key')

await t.test('a restart of one box applies its label, and leaves the others alone', async (t) => {
  await must('node update --label-add box=ulm n4')
  t.has(await shop.stack('restart --node n4'), { code: 0 })
  t.same(shop.starts.slice(3), ['ulm v1'])
})

await t.test('an offline box keeps the log of a crash, and has rewritten its files', async (t) => {
  const boxes = [1, 2].map((at) => cluster.agent(at))
  const paths = boxes.flatMap(({ stateDirectory }) =>
    ['assignments', 'files', 'overlay'].map((name) => join(stateDirectory, 'worker', name)),
  )
  for (const path of paths) rmSync(path)
  await until(`the files ${paths}`, () => paths.every(existsSync))
  for (const box of boxes) {
    box.host.cut()
    await box.restart('kill')
    const { length } = shop.starts
    shop.touch(`crash-${box.host.name}`)
    await until(`a restart on ${box.host.name}`, () => shop.starts.length > length)
  }
  await shop.awaitServing(8080, 'key key key')
  for (const { host } of boxes) host.repair()
  for (const { host } of boxes) {
    const logs = () => manager.cli('logs', `shop_pos.${host.name}`)
    t.ok(await until('the log', async () => /last words/.test(JSON.stringify(await logs()))))
  }
})

await t.test('the remedies that end the connection work through node exec', async (t) => {
  const startsOf = (): number => cluster.agent(2).log().split('agent.started').length
  const before = startsOf()
  await manager.cli('node', 'exec', 'n3', 'agent', 'restart')
  await until('the restart of n3', () => startsOf() > before)
  await until('a command on n3', () => must('node exec n3 true'))
  t.pass('the agent has restarted')
  await manager.cli('node', 'exec', 'n4', 'agent', 'leave')
  await until('the departure of n4', async () => /n4 has left/.test(await status()))
  await must('node rm n4')
})

await t.test('a box that joined after the backup is re-admitted with its containers', async (t) => {
  const [backup, key] = [join(lab.directory, 'backup'), join(lab.directory, 'backup.key')]
  writeFileSync(key, /SWMKEY-1-\S+/.exec(await must('backup', backup))?.[0] ?? '')
  await cluster.must(3, 'join', await must('token create -q late --label box=late'))
  await shop.awaitServing(8080, 'key key key')
  const { length } = shop.starts
  await manager.stop()
  manager.wipe()
  await manager.start()
  await importImage(manager, shellImage('localhost/app'))
  await must('restore --key-file', key, backup)
  const id = await until(
    'the applicant',
    async () => /n4 box=late.*agent node readmit (\w+)/.exec(await status())?.[1],
  )
  t.match(await manager.cli('node', 'readmit', id.slice(0, 12)), { code: 1, stderr: /full ID/ })
  await must('node readmit --label site=rome', id)
  await awaitNodes('Ready,Ready,Ready,Ready')
  t.same(JSON.parse(await must('node inspect n4'))[0].Spec.Labels, { site: 'rome' })
  t.notMatch(cluster.agent(3).log(), 'node.expelled')
  await until('the report of n4', async () =>
    /keeps what it runs on n2, n3 and n4/.test(await status()),
  )
  await shop.awaitServing(8080, 'key key key')
  t.equal(shop.starts.length, length)
  t.match(await must('node inspect --pretty n4'), /10\.99\.0\.14.*([\da-f]{2}:){5}/s)
})
