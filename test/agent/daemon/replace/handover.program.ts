// Replaces itself once as the daemon does, and prints what the second program has inherited.

import { spawn, spawnSync } from 'node:child_process'
import { existsSync, readdirSync, readFileSync, readlinkSync } from 'node:fs'
import { systemClock as clock } from '../../../../agent/base/clock.ts'
import { takeHandover } from '../../../../agent/daemon/replace/handover.ts'
import { replaceProcess } from '../../../../agent/daemon/replace/replace-process.ts'
import { lockDirectory, lockPathOf } from '../../../../agent/storage/lock.ts'
import { cString, libc } from '../../../../net/native/ffi.ts'
import { waitFor } from '../../../support/wait.ts'

const [stateDirectory = '', role] = process.argv.slice(2)
const log = (): void => undefined
const handover = takeHandover(log)

if (role === 'rival') {
  await lockDirectory(stateDirectory)
} else if (handover === undefined) {
  const lock = await lockDirectory(stateDirectory)
  // This descriptor is not closed on exec unless the replacement closes it.
  libc().open(cString('/dev/zero'), 0, 0)
  // The child exits when execve closes its input.
  const child = spawn('sh', ['-c', 'cat; sleep 0.5'], { stdio: ['pipe', 'ignore', 'ignore'] })
  process.env['CHILD'] = String(child.pid)
  const successor = { path: process.execPath, prepare: async () => 100 }
  await replaceProcess(
    { path: '/no/such/file', onRefused: async () => successor },
    {
      stateDirectory,
      unlockKey: Buffer.from('the unlock key'),
      signal: new AbortController().signal,
      clock,
      log,
    },
  )
  lock.release()
} else {
  const targets = readdirSync('/proc/self/fd')
    .map((fd) => `/proc/self/fd/${fd}`)
    .flatMap((path) => (existsSync(path) ? [readlinkSync(path)] : []))
  const rival = [...process.execArgv, process.argv[1] ?? '', stateDirectory, 'rival']
  const found = {
    key: Buffer.from(handover.unlockKey ?? []).toString(),
    isKeyInEnvironment: readFileSync('/proc/self/environ', 'latin1').includes('the unlock key'),
    hasVariable: 'SKEP_HANDOVER' in process.env,
    hasStrayDescriptor: targets.includes('/dev/zero'),
    lockDescriptors: targets.filter((target) => target === lockPathOf(stateDirectory)).length,
    hasAlarm: libc().alarm(0) > 0,
    isLocked: /in use by another agent/.test(String(spawnSync(process.execPath, rival).stderr)),
  }
  await waitFor({ what: 'end of the child', timeoutMs: 20_000 }, () => {
    return !existsSync(`/proc/${process.env['CHILD']}`)
  })
  process.stdout.write(JSON.stringify(found))
  process.exit(0)
}
