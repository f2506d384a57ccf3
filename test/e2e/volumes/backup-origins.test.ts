// Two sites of one machine each share a target, and have a volume of the same name. Both start with
// a release. In `make soak`, it is the last release whose backups have no origin.

import { execFileSync } from 'node:child_process'
import * as fs from 'node:fs'
import t from 'tap'
import { type Agent, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { isAtLeast, releasedExecutable, selectOlderOrLast } from '../../support/released.ts'
import { waitFor } from '../../support/wait.ts'

const timeoutMs = 120_000
const release = selectOlderOrLast('2ebe45ec')
const released = [await releasedExecutable(release)]
const hasUntagged = !isAtLeast(release, '72a6e077')
const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const target = `${lab.directory}/target`
const secret = `${lab.directory}/target.env`
fs.mkdirSync(target)
fs.writeFileSync(secret, `RESTIC_REPOSITORY=${target}\nRESTIC_PASSWORD=pw`)
const engine = await startEngine(lab.host(1))

/** Repeats a command until it succeeds, for example because a task has started. */
async function retry(site: Agent, ...args: readonly string[]): Promise<string> {
  let last = { code: 1, stdout: '', stderr: '' }
  await waitFor(
    { what: args.join(' '), timeoutMs, everyMs: 200, describe: () => last.stderr },
    async () => {
      last = await site.cli(...args)
      return last.code === 0
    },
  )
  return last.stdout.trim()
}

async function awaitStatus(site: Agent, pattern: RegExp): Promise<void> {
  const describe = async () => (await site.cli('status')).stdout.replace(/\s+/g, ' ')
  await waitFor({ what: `status ${pattern}`, timeoutMs, everyMs: 200, describe }, async () =>
    pattern.test(await describe()),
  )
}

const shell = (site: Agent, script: string, task = 'app.1') =>
  retry(site, 'exec', task, 'sh', '-c', script)
const label = (site: Agent, text: string) =>
  site.mustCli('service', 'update', '-d', '--label-add', text, 'app')
const list = (site: Agent) => site.mustCli('volume', 'backups', 'notes')
const restore = (site: Agent, ...id: string[]) => site.mustCli('volume', 'restore', 'notes', ...id)
const create = (site: Agent, name: string, ...flags: string[]) =>
  site.mustCli(
    ...['service', 'create', '-d', '--no-resolve-image', '--name', name, ...flags],
    ...['--stop-grace-period', '0s', 'skep/shell:1', 'sleep', '100000'],
  )

async function backUp(site: Agent, script: string, ...flags: string[]): Promise<string> {
  await shell(site, script)
  return /backup (\w{8})/.exec(await site.mustCli('volume', 'backup', ...flags, 'notes'))?.[1] ?? ''
}

function start(place: number, command?: readonly string[]): Promise<Agent> {
  return startAgent(lab.host(place), {
    startTimeoutMs: timeoutMs,
    ...(place === 1 && { engine }),
    ...(command && { command }),
  })
}

async function openSite(place: number): Promise<Agent> {
  const site = await start(place, released)
  await importImage(site, shellImage())
  await site.mustCli('swarm', 'init')
  await site.mustCli('secret', 'create', 'backup', secret)
  await create(site, 'app', '--mount', 'source=notes,target=/d', '--label', 'skep.backup.keep=1')
  return site
}

let [a, b] = await Promise.all([openSite(0), openSite(1)])

t.test(
  'released and current agents restore the backups of the other, and expire only their own origin',
  async (t) => {
    const old = await backUp(a, 'echo old > /d/file')
    await a.stop()
    a = await start(0)
    await shell(a, 'echo mistake > /d/file')
    t.match(await retry(a, 'volume', 'restore', 'notes'), `Restored backup ${old}`)
    t.equal(await shell(a, 'cat /d/file'), 'old')
    const id = await backUp(a, 'echo a > /d/file')
    if (hasUntagged) {
      t.match(await list(a), new RegExp(`${id} .*\\(current\\)\n${old} .* untagged$`))
      await backUp(b, 'echo b > /d/file')
    } else {
      t.same((await list(a)).match(/^[a-f\d]{8}/gm), [id], 'the upgrade has kept the origin')
      await shell(b, 'echo b > /d/file')
    }
    await restore(b, id)
    t.equal(await shell(b, 'cat /d/file'), 'a')
  },
)

t.test('two sites keep and restore their own backups', async (t) => {
  await b.stop()
  b = await start(1)
  t.match(await retry(b, 'volume', 'restore', 'notes'), /^Using backup .* ANOTHER CLUSTER/)
  await backUp(b, 'echo b > /d/file')
  t.match(await restore(a), /also has backups of other origins/)
  t.equal(await shell(a, 'cat /d/file'), 'a')
  const env = { ...process.env, RESTIC_PASSWORD: 'pw' }
  execFileSync('restic', ['--no-cache', '-r', `${target}/notes`, 'backup', secret], { env })
  await backUp(a, 'true')
  await restore(b)
  t.equal(await shell(b, 'cat /d/file'), 'b')
  t.equal((await list(a)).split('\n').length, hasUntagged ? 5 : 4)
})

t.test('status notes other origins until they are deleted', async (t) => {
  await label(a, 'skep.backup.schedule=0 0 29 2 *')
  await backUp(a, 'true')
  await awaitStatus(
    a,
    hasUntagged
      ? /no problems.*other origins.*untagged \(1 backup/
      : /no problems.*other origins.*\w{6}-\w{6} \(1 backup/,
  )
  const [own = '', other = ''] = new Set((await list(a)).match(/\w{6}-\w{6}/g))
  t.match(await a.cli('volume', 'forget', 'notes', own), { code: 1, stderr: /current origin/ })
  for (const origin of hasUntagged ? ['untagged', other] : [other]) {
    t.equal(
      await a.mustCli('volume', 'forget', 'notes', origin),
      'Deleted 1 backup of volume notes.',
    )
  }
  t.notMatch(await a.mustCli('status'), 'other origins')
})

t.test('a shrink is a problem until the data is restored or the shrink is accepted', async (t) => {
  const good = await backUp(a, 'head -c 100000 /dev/urandom > /d/rows')
  await backUp(a, 'rm /d/rows')
  await awaitStatus(a, new RegExp(`1 problem.*agent volume restore notes ${good}`))
  t.match(await a.cli('volume', 'restore', '-o', '-', 'notes'), {
    stderr: `larger data is in backup ${good}`,
  })
  t.match(await a.cli('volume', 'restore', 'notes', good), {
    code: 0,
    stderr: /WARNING: The latest backup .*"agent volume backup notes"/,
  })
  await awaitStatus(a, /no problems/)
  await backUp(a, 'rm /d/rows')
  await awaitStatus(a, /shrunk drastically/)
  await backUp(a, 'true', '--accept-shrink')
  await awaitStatus(a, /no problems/)
  t.notMatch(await a.cli('volume', 'restore', 'notes'), { stderr: 'WARNING' })
})

t.test(
  'a damaged snapshot file is reported, and is not skipped for the latest backup',
  async (t) => {
    const id = await backUp(a, 'true')
    fs.truncateSync(fs.globSync(`${target}/notes/snapshots/${id}*`)[0] ?? '', 10)
    const stderr = new RegExp(`Backup ${id} is damaged`)
    t.match(await a.cli('volume', 'backups', 'notes'), { code: 0, stderr })
    t.match(await a.cli('volume', 'restore', 'notes'), { code: 1, stderr })
    t.match(await a.cli('volume', 'restore', '--verify', 'notes'), { code: 1, stderr })
    await backUp(a, 'true')
    await awaitStatus(a, stderr)
    await a.mustCli('volume', 'forget', 'notes', id)
    t.notMatch(await a.cli('volume', 'backup', 'notes'), { stderr })
    await awaitStatus(a, /no problems/)
  },
)

t.test('a check of a directory on another node names that node', async (t) => {
  const file = `${lab.directory}/elsewhere.env`
  fs.writeFileSync(file, `RESTIC_REPOSITORY=${target}-2\nRESTIC_PASSWORD=pw\nSKEP_NODE=nas`)
  const expected = { code: 1, stderr: /run it on nas/ }
  t.match(await a.cli('restore', '--verify', '--target', file), expected, 'without the directory')
  fs.mkdirSync(`${target}-2`)
  t.match(await a.cli('restore', '--verify', '--target', file), expected, 'with an empty one')
})

t.test('two sites keep their own backups of the cluster state', async (t) => {
  for (const site of [a, b, b]) await site.mustCli('backup', '--schedule', '@yearly', '--keep', '1')
  const origins = (await a.mustCli('restore', '--target', secret, '--list')).match(/\w{6}-\w{6}/g)
  t.equal(origins?.length, 2)
  t.match(await a.cli('restore', '--target', secret), { code: 1, stderr: /ambiguous/ })
  await awaitStatus(b, /The cluster state has backups of other origins/)
  t.match(await b.mustCli('backup', '--forget', origins?.[0] ?? ''), 'Deleted 1 backup')
  t.notMatch(await b.mustCli('status'), 'other origins')
})

t.test('a target that has lost its repositories is refused until it is accepted', async (t) => {
  fs.renameSync(target, `${target}-unmounted`)
  fs.mkdirSync(target)
  const commands = [
    ['volume', 'backup', 'notes'],
    ['backup', '--now'],
  ]
  for (const command of commands)
    t.match(await a.cli(...command), { code: 1, stderr: /no longer has/ })
  t.same(fs.readdirSync(target), [])
  for (const command of commands) await a.mustCli(...command, '--new-repository')
  await awaitStatus(a, /no problems/)
})

t.test('a pipeline fails with its first command, or causes a warning', async (t) => {
  await label(a, 'skep.backup.command=false | gzip')
  t.match(await a.cli('volume', 'backup', 'notes'), { code: 1, stderr: /exited with code 1/ })
  // This shell runs everything except the test for pipefail.
  const wrapper = `#!/bin/busybox ash\nexec busybox ash -c "\${2/set -o pipefail/false}" "$3"`
  await a.mustCli(
    'exec',
    'app.1',
    'sh',
    '-c',
    'rm /bin/sh; echo "$0" > /bin/sh; chmod +x /bin/sh',
    wrapper,
  )
  t.match(await a.cli('volume', 'backup', 'notes'), { code: 0, stderr: /no shell with pipefail/ })
  await awaitStatus(a, /no shell with pipefail/)
  await label(a, `skep.backup.command=echo 'a|b' "c|d" || true`)
  t.equal((await a.cli('volume', 'backup', 'notes')).stderr, '')
})

t.test('a mount point is restored onto a new disk, without filling a small parent', async (t) => {
  const parent = `${lab.directory}/parent`
  const disk = `${parent}/disk`
  const host = async (script: string) =>
    t.match(await b.host.run(['sh', '-ec', script]), { code: 0 })
  const plug = (name: string) =>
    host(
      `cd ${lab.directory}; truncate -s 32M ${name}; mkfs.ext4 -q ${name}; mount -o loop ${name} ${disk}`,
    )
  const read = () => shell(b, 'hostname; ls -A /d; md5sum /d/rows', 'db.1')
  await host(`mkdir ${parent}; mount -t tmpfs -o size=6m tmpfs ${parent}; mkdir ${disk}`)
  await plug('first.img')
  await create(
    b,
    'db',
    '--mount',
    `type=bind,source=${disk},target=/d`,
    '--label',
    'skep.volume.pin=true',
  )
  await shell(b, 'head -c 4000000 /dev/urandom > /d/rows', 'db.1')
  const before = await read()
  await retry(b, 'volume', 'backup', disk)
  t.match(await b.cli('volume', 'restore', disk), { code: 1, stderr: /previous files do not fit/ })
  await host(`mount -o remount,size=1m ${parent}`)
  t.match(await b.cli('volume', 'restore', disk), { code: 1, stderr: /move its files elsewhere/ })
  t.equal(await read(), before, 'the same container has the same files')
  await host(`umount -l ${disk}`)
  await plug('second.img')
  await b.mustCli('volume', 'restore', disk)
  const after = await read()
  t.not(after, before, 'the task has a new container')
  t.same(after.split('\n').slice(1), before.split('\n').slice(1))

  await b.mustCli(
    'service',
    'update',
    '-d',
    '--label-add',
    'skep.backup.command=echo dump; od -N 999 /d/rows; true',
    'db',
  )
  await b.mustCli('volume', 'backup', disk)
  const dump = await b.mustCli('volume', 'restore', '-o', '-', disk)
  await host(`umount -l ${disk}`)
  t.match(
    await b.cli('volume', 'backup', disk),
    { code: 1, stderr: /mounted/ },
    'lost data is not dumped',
  )
  await b.mustCli('volume', 'accept', disk)
  await retry(b, 'volume', 'backup', disk)
  t.equal(
    await b.mustCli('volume', 'restore', '-o', '-', disk),
    dump,
    'the good dump stays the latest',
  )
})
