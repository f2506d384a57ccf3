// Tests the notifications that a healthy agent sends to systemd.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { unitText } from '../../../agent/daemon/service-unit.ts'
import { startWatchdog } from '../../../agent/daemon/watchdog.ts'
import { AF_UNIX, MSG_DONTWAIT, SOCK_DGRAM } from '../../../net/linux/constants.ts'
import { checked, closeFd, libc } from '../../../net/native/ffi.ts'

t.test('a running agent notifies the watchdog often enough', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'skep-notify-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  for (const socketPath of [join(directory, 'notify'), `@${directory}`]) {
    const fd = checked('socket', libc().socket(AF_UNIX, SOCK_DGRAM, 0))
    const name = Buffer.from(socketPath.replace(/^@/, '\0'))
    const address = Buffer.concat([Buffer.of(AF_UNIX, 0), name])
    checked('bind', libc().bind(fd, address, address.length))
    const hear = (): string => {
      const bytes = Buffer.alloc(100)
      const length = Number(libc().recv(fd, bytes, BigInt(bytes.length), MSG_DONTWAIT))
      return bytes.toString('utf8', 0, Math.max(0, length))
    }
    const waits: number[] = []
    let next = (): void => undefined
    const clock = {
      after: (ms: number, act: () => void) => {
        waits.push(ms)
        next = act
        return () => undefined
      },
    }
    const logged: string[] = []
    const log = (_level: string, event: string): void => void logged.push(event)
    const watchdogUsec = '300000000'
    for (const [startCpuMs, seconds] of [
      [900_000, 305],
      [20_000, 105],
      [400, 35],
    ] as const) {
      startWatchdog({ socketPath, watchdogUsec, startCpuMs, clock, log })()
      t.equal(hear(), `WATCHDOG_USEC=${seconds}000000\nWATCHDOG=1`)
    }
    t.equal(hear(), '')
    next()
    t.match(hear(), /^WATCHDOG=1$/m)
    t.same(waits, [5_000, 5_000, 5_000, 5_000])
    let isShort = true
    startWatchdog({
      socketPath,
      watchdogUsec,
      startCpuMs: 400,
      isShortOfMemory: () => isShort,
      clock,
      log,
    })
    isShort = false
    const timeouts = Array.from({ length: 61 }, () => {
      const heard = hear()
      next()
      return Number.parseInt(heard.slice('WATCHDOG_USEC='.length), 10) / 1e6
    })
    t.same(
      timeouts,
      [...Array(60).fill(305), 35],
      'a shortage of memory extends the timeout for five minutes',
    )
    closeFd(fd)
    rmSync(socketPath, { force: true })
    next()
    t.same(logged, ['watchdog.not-told'], 'a failed notification is only logged')
  }
  t.match(unitText(['/usr/bin/agent', 'daemon']), /^WatchdogSec=300$/m)
})

t.test('no notifications are sent if the watchdog is disabled', async (t) => {
  const clock = { after: () => t.fail('no timer') as never }
  const log = (): void => undefined
  startWatchdog({ socketPath: undefined, watchdogUsec: undefined, startCpuMs: 0, clock, log })()
})
