// Tests how a node examines the paths that services use, and when it does so.

import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { createPathProbe } from '../../../agent/node/path-probe.ts'
import { PathWatch } from '../../../agent/node/path-watch.ts'
import { type PathKind, reportedPaths } from '../../../core/object/node.ts'
import { scratchDirectory } from '../../support/scratch.ts'
import { testClock } from '../usage/clock.ts'

t.test('the probe follows links, and never enters a network file system', async (t) => {
  const root = scratchDirectory(t)
  mkdirSync(join(root, 'nas/inner'), { recursive: true })
  mkdirSync(join(root, 'real/deep'), { recursive: true })
  writeFileSync(join(root, 'real/file'), '')
  const links = { stick: '/dev/null', far: 'nas/inner', near: 'real/deep', dead: 'x', loop: 'loop' }
  for (const [name, target] of Object.entries(links)) symlinkSync(target, join(root, name))
  const mounts = () => [{ point: join(root, 'nas'), type: 'nfs4' }]
  const expected: Record<string, PathKind> = {
    'real/': 'directory',
    'near/../file': 'file',
    'real/file/below': 'missing',
    stick: 'device',
    dead: 'missing',
    loop: 'missing',
    nas: 'unchecked',
    'nas/absent': 'unchecked',
    far: 'unchecked',
  }
  const paths = Object.keys(expected).map((name) => `${root}/${name}`)
  const found = await createPathProbe({ clock: testClock(), mounts })(paths)
  t.same(
    found.map(({ kind }) => kind),
    Object.values(expected),
  )
})

t.test('a probe that runs out of time reports the path as unchecked, and recovers', async (t) => {
  const timers: (() => void)[] = []
  const after = (_ms: number, fire: () => void) => {
    timers.push(fire)
    return () => {}
  }
  const probe = createPathProbe({ clock: { after } })
  const late = probe(['/'])
  timers[0]?.()
  t.same(await late, [{ path: '/', kind: 'unchecked' }])
  await testClock().pass(0)
  t.same(await probe(['/']), [{ path: '/', kind: 'directory' }])
})

t.test('the watch checks often only while a task waits, and never without paths', async (t) => {
  const clock = testClock()
  let [kind, probes, changes] = ['missing' as PathKind, 0, 0]
  const watch = new PathWatch({
    clock,
    onChange: () => changes++,
    probe: async (paths) => {
      probes++
      return paths.map((path) => ({ path, kind }))
    },
  })
  const ask = (paths: readonly string[], isAwaited: boolean): void =>
    watch.assign({ isComplete: false, paths: { paths, isAwaited } })
  watch.assign({ isComplete: true })
  await clock.pass(60_000)
  t.same([probes, changes, clock.countTimers()], [0, 0, 0])
  ask(['/srv'], true)
  await clock.pass(5_000)
  kind = 'directory'
  await clock.pass(1_000)
  t.same([watch.report, changes], [{ found: [{ path: '/srv', kind }] }, 2])
  ask(['/srv'], false)
  probes = 0
  await clock.pass(60_000)
  t.equal(probes, 2)
  const many = Array.from({ length: 5_000 }, (_, at) => `/${at}`)
  ask(many, false)
  await clock.pass(0)
  t.same([watch.report.found.length, watch.report.isPartial], [reportedPaths.countMax, true])
  watch.assign({ isComplete: true })
  await clock.pass(0)
  t.same([watch.report, clock.countTimers()], [{ found: [] }, 0])
})
