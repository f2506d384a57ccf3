// Takes a fleet of the last release through an upgrade, a rollback of that upgrade and a second upgrade, with a
// release of its application in each phase. It then restores a backup that the last release has made of one box.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { onEachBox, openReleaseSite, Project, serve } from '../e2e/support/release-site.ts'
import { builtAgent, startInstalled } from '../support/executables.ts'
import { lastRelease, releasedExecutable, releases } from '../support/released.ts'
import { waitFor } from '../support/wait.ts'

const from = await releasedExecutable(lastRelease)
const cluster = await openReleaseSite(t, (host, options) =>
  startInstalled(host, { ...options, from }),
)
// The client changes its version with the manager.
const shop = new Project(cluster, 'shop', [cluster.agent(0).installedPath])
const boxes = ['n2', 'n3', 'n4']

/** Each box serves the list of the versions that have run on its data. */
async function release(version: string): Promise<void> {
  const record = `grep -qs ${version} /data/log || printf ${version} >>/data/log; cp /data/log /www/index.html`
  const program = shop.program(version, `${record}; ${serve}`, {
    ports: ['8080:80'],
    deploy: { update_config: { monitor: '3s' } },
  })
  const pos = { ...program, volumes: [...program.volumes, 'data:/data'] }
  await shop.mustDeploy({ ...onEachBox, services: { pos }, volumes: { data: {} } })
}

function awaitData(...logs: readonly string[]): Promise<void> {
  return shop.awaitServing(8080, boxes.map((_, at) => logs[at] ?? logs[0]).join(' '))
}

async function upgrade(t: Test, word: string): Promise<void> {
  t.match(await cluster.must(0, 'upgrade', '--monitor', '0s', word), /4 of 4 nodes are done/)
  for (const at of [0, 1, 2, 3]) {
    const isReleased = (await cluster.must(at, '--version')).endsWith(releases[lastRelease].version)
    t.equal(isReleased, word === '--rollback')
  }
}

await t.test('a fleet keeps its data and its tasks, and restores a released backup', async (t) => {
  const [target, secret] = ['backups', 'backup.env'].map((name) =>
    join(cluster.lab.directory, name),
  )
  mkdirSync(target)
  writeFileSync(secret, `RESTIC_REPOSITORY=${target}\nRESTIC_PASSWORD=secret\n`)
  await cluster.must(0, 'secret', 'create', 'backup', secret)
  await release('v1')
  await awaitData('v1')
  for (const box of boxes) await cluster.must(0, 'volume', 'backup', '--node', box, 'shop_data')

  for (const [word, version, log] of [
    [builtAgent(), 'v2', 'v1v2'],
    ['--rollback', 'v3', 'v1v2v3'],
    [builtAgent(), 'v4', 'v1v2v3v4'],
  ] as const) {
    await upgrade(t, word)
    await release(version)
    await awaitData(log)
  }
  t.same(
    shop.starts.toSorted(),
    boxes.flatMap((box) => ['v1', 'v2', 'v3', 'v4'].map((version) => `${box} ${version}`)),
    'each version has started once on each box',
  )

  // n2 has Docker, and n3 has the built-in runtime. The service must be stopped, because it also writes to its log directory.
  for (const box of ['n2', 'n3']) {
    await cluster.must(0, 'node', 'update', '--availability', 'drain', '--wait', box)
    await cluster.must(0, 'volume', 'restore', '--node', box, 'shop_data')
    await cluster.must(0, 'node', 'update', '--availability', 'active', box)
  }
  await awaitData('v1v4', 'v1v4', 'v1v2v3v4')
  await waitFor({ what: 'a quiet status', timeoutMs: 120_000 }, async () => {
    const { code, stdout } = await cluster.cli(0, 'status')
    if (code === 0) return true
    throw new Error(stdout)
  })
})
