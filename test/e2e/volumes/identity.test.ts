// Takes the data away from a task in the ways in which disks and operators do, and checks that the task
// waits and that the copy survives. n2 uses Docker, and n3 uses the built-in runtime.

import { mkdirSync } from 'node:fs'
import t from 'tap'
import { selectVariants } from '../../support/variants.ts'
import { n1, n2, n3, openCounterSite } from './counter-site.ts'

const site = await openCounterSite(t)
const { lab } = site
const root = `${lab.directory}/local`
const shell = (place: number, script: string): Promise<string> =>
  site.inVolume(place, lab.directory, script)
for (const [place, { directory }] of lab.hosts.entries()) {
  mkdirSync(`${directory}/local`)
  await shell(place, `mount --mkdir --bind ${directory}/local ${root}`)
}

const update = (name: string, ...flags: string[]): Promise<string> =>
  site.must(n1, 'service', 'update', '--detach', ...flags, name)
/** The status lists an update as a change in progress until its monitoring period ends. */
const shortMonitor = ['--update-monitor', '500ms']
const pinned = (path: string): string[] => [
  '--label',
  'skep.volume.pin=true',
  '--mount',
  `type=bind,src=${path},dst=/data`,
]

/** Starts a counter on one worker, and waits until the other worker's copy has the file "rows". */
async function startCopied(
  name: string,
  place: number,
  volume: string,
  mount: string[] = [],
  listed = volume,
): Promise<void> {
  const labels = ['copies=2', 'interval=1s', 'pause=10s'].flatMap((each) => [
    '--label',
    `skep.volume.${each}`,
  ])
  await site.startCounter(name, place, '--constraint', 'node.role==worker', ...labels, ...mount)
  await site.inVolume(place, volume, 'seq 200000 >rows')
  await site.awaitCopy(n2 + n3 - place, listed)
  await site.until('the rows in the copy', () => hasRows(n2 + n3 - place, volume))
}

async function hasRows(place: number, volume: string): Promise<boolean> {
  return (await site.inVolume(place, volume, 'tail -n 1 rows 2>&1 || :')) === '200000'
}

/** Waits until the status reports a copy with the rows, and deletes that copy as the status advises. */
async function discardKept(place: number, reason: string): Promise<void> {
  const [, name = ''] = await site.awaitStatus(
    new RegExp(`(\\S+_(?:before|diverged)-\\S+) on n${place + 1} [^"]*${reason}`),
  )
  await site.until('the rows in the kept copy', () => hasRows(place, name))
  await site.must(n1, 'volume', 'discard', name)
  await site.until('the removal', async () => !(await site.must(n1, 'volume', 'ls')).includes(name))
}

const disks = [
  { name: 'directory-docker', place: n2, isBound: false },
  { name: 'directory-builtin', place: n3, isBound: false },
  { name: 'bound-docker', place: n2, isBound: true },
  { name: 'bound-builtin', place: n3, isBound: true },
]
for (const { name, place, isBound } of selectVariants(disks, disks.slice(0, 1))) {
  t.test(`a task waits for its disk, and can start from the copy (${name})`, async (t) => {
    const [path, other] = [`${root}/${name}`, n2 + n3 - place]
    const volume = isBound ? name : path
    const mount = `mount -o loop ${path}.image ${path}`
    const options = `src=${name},dst=/data,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=${path}`
    await shell(place, `mkdir ${path}; mke2fs -q -t ext4 ${path}.image 32M; ${mount}`)
    if (isBound) await shell(other, `mkdir ${path}`)
    await startCopied(name, place, path, isBound ? ['--mount', options] : pinned(path), volume)
    const loseDisk = async (): Promise<void> => {
      await shell(place, `umount --lazy ${path}`)
      await site.agent(place).restart()
      await update(name, '--force', ...shortMonitor)
      await site.awaitStatus(
        /not mounted.*is waiting.*repair the disk.* old, .*mv --force.*volume restore.*volume accept/,
      )
      t.equal(await shell(place, `ls ${path}`), '', 'nothing has started on the mount point')
    }
    await loseDisk()
    await shell(place, mount)
    await site.awaitStatus(/no problems/)
    await loseDisk()
    await update(name, '--label-add', 'skep.volume.copies=1')
    await site.must(n1, 'volume', 'mv', '--force', volume, lab.host(other).name)
    await site.awaitCounting(other, path)
    t.ok(await hasRows(other, path))
    await site.awaitStatus(/no problems.*old data on a disk/)
    await shell(place, mount)
    await discardKept(place, 'was set aside')
    await site.must(n1, 'service', 'rm', name)
  })
}

for (const place of selectVariants([n3, n2], [n3])) {
  t.test(`accepting a replaced volume on n${place + 1} keeps the copy`, async (t) => {
    const name = `replaced${place}`
    await startCopied(name, place, name)
    t.match(await site.cli(n1, 'volume', 'accept', name), { code: 0, stderr: /no problem/ })
    await site.inVolume(place, name, 'mv "$0" "$0.old"; mkdir "$0"; seq 300000 >"$0/rows"')
    await site.awaitStatus(/replaced by other files/)
    await site.must(n1, 'volume', 'accept', name)
    await site.awaitCounting(place, name)
    await discardKept(n2 + n3 - place, 'was replaced')
    await site.awaitStatus(/no problems/)
    await site.inVolume(place, name, 'seq 200000 >rows')
    await site.until('the rows in the copy', () => hasRows(n2 + n3 - place, name))
    await site.inVolume(place, name, 'mv "$0" "$0.gone"')
    await site.awaitStatus(/is missing/)
    await site.must(n1, 'volume', 'accept', name)
    await site.awaitCounting(place, name)
    await discardKept(n2 + n3 - place, 'was replaced')
    await site.must(n1, 'service', 'rm', name)
  })
}

t.test('the copy survives a wipe, a prune and the loss of its label', async (t) => {
  await startCopied('wiped', n2, 'wiped', ['--label', 'com.docker.stack.namespace=shop'])
  const { stdout, stderr } = await site.cli(
    n1,
    'service',
    'update',
    '--detach',
    '--label-rm',
    'skep.volume.copies',
    'wiped',
  )
  t.match(stdout + stderr, /keep their copies/)
  await site.inVolume(n2, 'wiped', 'rm rows')
  await discardKept(n3, 'shrank')
  await site.awaitCopy(n3, 'wiped')
  await site.must(n1, 'service', 'rm', 'wiped')
  await site.until('an unused volume', async () =>
    /wiped +n2 +Copy on n3.* copy$/m.test(await site.must(n1, 'volume', 'ls')),
  )
  await site.must(n1, 'volume', 'prune', '--all', '--force')
  await site.agent(n2).request({ method: 'POST', path: '/v1.41/volumes/prune' })
  t.ok(await site.hasVolume(n2, 'wiped'))
  t.not((await site.cli(n1, 'volume', 'discard', 'wiped')).code, 0)
  await site.must(n1, 'volume', 'rm', 'wiped')
  await site.until(
    'the end of the copy',
    async () => !(await site.must(n1, 'volume', 'ls')).includes('wiped'),
  )
})

t.test('an unwanted copy is kept if the primary has lost its data unnoticed', async () => {
  await startCopied('dropped', n3, 'dropped')
  await site.agent(n2).stop()
  await site.inVolume(n3, 'dropped', 'rm rows')
  await update('dropped', '--label-add', 'skep.volume.copies=1')
  await site.until(
    'the drop',
    async () => !/dropped .*copy on/.test(await site.must(n1, 'volume', 'ls', '--node', 'n3')),
  )
  await site.agent(n2).start()
  await discardKept(n2, 'could not confirm')
  await site.must(n1, 'service', 'rm', 'dropped')
})

t.test(
  'a backup can replace a deleted copy, and the returning primary keeps its data',
  async (t) => {
    mkdirSync(`${lab.directory}/target`)
    await site
      .agent(n1)
      .cliWith(
        `RESTIC_REPOSITORY=${lab.directory}/target\nRESTIC_PASSWORD=pw`,
        'secret',
        'create',
        'backup',
        '-',
      )
    await startCopied('restored', n2, 'restored')
    await site.must(n1, 'volume', 'backup', 'restored')
    await site.agent(n2).kill()
    await site.awaitStatus(/mv --force restored n3.*The copy of restored on n3 is .* old/)
    await site.inVolume(n3, 'restored', 'rm -r "$0"')
    t.not((await site.cli(n1, 'volume', 'mv', '--force', 'restored', 'n3')).code, 0)
    await site.until('the restore', () =>
      site.must(n1, 'volume', 'restore', '--node', 'n3', 'restored'),
    )
    t.equal(await site.awaitCounting(n3, 'restored'), 'n2 n3')
    await site.agent(n2).start()
    await discardKept(n2, 'was set aside')
    await site.awaitCopy(n2, 'restored')
    await site.must(n1, 'service', 'rm', 'restored')
  },
)

t.test('a restore keeps a copy that has not seen the preceding wipe', async (t) => {
  await startCopied('undone', n2, 'undone')
  await site.must(n1, 'volume', 'backup', 'undone')
  await site.agent(n3).stop()
  await site.inVolume(n2, 'undone', 'rm rows')
  // Unlike two commands, two requests leave the node no time to report the previous files.
  const post = (path: string) =>
    site.agent(n1).request({ method: 'POST', path: `/skep/volumes/${path}` })
  const { body } = await post('undone/restore')
  t.notMatch(body, '"Error"')
  t.match(await post(`${/"SetAside":"(.+?)"/.exec(body)?.[1]}/discard`), { status: 204 })
  const overview = await site.agent(n1).json({ path: '/skep/overview' })
  t.notMatch(JSON.stringify(overview), 'discard --node n2 undone_before')
  await site.agent(n3).start()
  await discardKept(n3, 'was replaced')
  t.ok(await hasRows(n2, 'undone'))
  await site.must(n1, 'service', 'rm', 'undone')
})

for (const place of selectVariants([n2, n3], [n2])) {
  t.test(`a restore updates a reachable copy immediately (n${place + 1})`, async (t) => {
    const [name, other] = [`prompt${place}`, n2 + n3 - place]
    await startCopied(name, place, name)
    await site.must(n1, 'volume', 'backup', name)
    t.match((await site.cli(n1, 'volume', 'backups', 'promt')).stderr, 'Check the name')
    await site.inVolume(place, name, 'touch later')
    const hasLater = async () => /later/.test(await site.inVolume(other, name, 'ls'))
    // A new interval starts a round immediately, which ends the long rest after the backup's pause.
    await update(name, '--label-add', 'skep.volume.interval=1h')
    await site.until('the later file in the copy', hasLater)
    const restore = async (): Promise<void> => {
      const said = await site.must(n1, 'volume', 'restore', name)
      await site.must(n1, 'volume', 'discard', /\w+_before-[\d-]+/.exec(said)?.[0] ?? '')
    }
    await restore()
    await site.until('the restored files in the copy', async () => !(await hasLater()))

    await site.agent(other).stop()
    await restore()
    await site.agent(place).kill()
    await site.agent(other).start()
    await site.awaitStatus(new RegExp(`The copy of ${name} [^.]* old and predates a restore`))
    const forced = await site.cli(n1, 'volume', 'mv', '--force', name, `n${other + 1}`)
    t.match(forced, { code: 0, stderr: 'brings back the earlier files. Repeat the restore' })
    await site.agent(place).start()
    await discardKept(place, '')
    await site.awaitRunning(name, 1)
    await site.must(n1, 'service', 'rm', name)
  })
}

t.test('a restore of intact data is not taken for a wipe', async (t) => {
  await startCopied('again', n3, 'again')
  await site.must(n1, 'volume', 'backup', 'again')
  for (const _ of selectVariants([1, 2, 3], [1])) {
    await site.inVolume(n3, 'again', 'touch later')
    const hasLater = async () => /later/.test(await site.inVolume(n2, 'again', 'ls'))
    await site.until('the later file in the copy', hasLater)
    const said = await site.must(n1, 'volume', 'restore', 'again')
    await site.until('the restored files in the copy', async () => !(await hasLater()))
    await site.must(n1, 'volume', 'discard', /again_before-[\d-]+/.exec(said)?.[0] ?? '')
  }
  t.notMatch(await site.must(n1, 'volume', 'ls', '--node', 'n2'), 'again_before')
  await site.must(n1, 'service', 'rm', 'again')
})

t.test('files that take the place of an empty copy are set aside', async () => {
  const mounts = ['src=pair,dst=/data', 'src=blank,dst=/blank'].flatMap((each) => ['--mount', each])
  await startCopied('pair', n2, 'pair', mounts)
  const path = await site.inVolume(n3, 'blank', 'echo "$0"')
  await site.agent(n3).stop()
  await site.inVolume(n3, path, 'mv "$0" "$0.old"; mkdir "$0"; seq 200000 >"$0/rows"')
  await site.agent(n3).start()
  await site.awaitStatus(/blank_before-.*pair_before-|pair_before-.*blank_before-/s)
  for (const _ of ['blank', 'pair']) await discardKept(n3, 'was replaced')
  await site.must(n1, 'service', 'rm', 'pair')
})

t.test('a replaced directory without copies or backups is accepted with a note', async () => {
  const path = `${root}/checkout`
  await shell(n3, `mkdir ${path}; touch ${path}/old`)
  await site.startCounter('checkout', n3, ...pinned(path))
  await shell(n3, `mv ${path} ${path}.old; mkdir ${path}`)
  await update('checkout', '--force', ...shortMonitor)
  await site.awaitCounting(n3, path)
  await site.awaitStatus(/no problems.*checkout on n3 was recently replaced/)
})

t.test('a restored cluster state does not take a moved directory back in time', async (t) => {
  const path = `${root}/checkout`
  const { stateDirectory } = site.agent(n1)
  await site.agent(n1).stop()
  await shell(n1, `cp -a ${stateDirectory} ${root}/state`)
  await site.agent(n1).start()
  await site.awaitStatus(/no problems/)
  await site.must(n1, 'volume', 'mv', path, 'n2')
  await site.until(
    'the drop',
    async () => !(await site.must(n1, 'volume', 'ls', '--node', 'n3')).includes(path),
  )
  await site.agent(n1).stop()
  await shell(n1, `rm -r ${stateDirectory}; mv ${root}/state ${stateDirectory}`)
  await site.agent(n1).start()
  await site.awaitStatus(/is outdated.*n2 has the newer data/)
  await site.must(n1, 'volume', 'mv', '--force', path, 'n2')
  await site.awaitStatus(/no problems/)
  t.match(await site.awaitCounting(n2, path), /^n3 stopped n2/)
  t.match(await site.inVolume(n3, path, 'grep -c stopped log'), /^1$/)
})
