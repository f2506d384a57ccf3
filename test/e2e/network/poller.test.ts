// Tests the poller with real file descriptors and a moderation policy that always requests a pause.

import { readdirSync, writeSync } from 'node:fs'
import t from 'tap'
import { readTextIfAny } from '../../../net/linux/kernel-files.ts'
import { EPOLLIN } from '../../../net/linux/sockets/epoll.ts'
import { Poller } from '../../../net/linux/sockets/poller.ts'
import { SocketCalls } from '../../../net/linux/sockets/socket-calls.ts'
import { openSocketPair } from '../../../net/linux/spawn.ts'
import { closeFd } from '../../../net/native/ffi.ts'

const pauseMs = 50

/** Returns the remaining time of each timerfd of this process, as "(seconds, nanoseconds)". */
function timersLeft(): readonly string[] {
  return readdirSync('/proc/self/fdinfo').flatMap(
    (fd) => readTextIfAny(`/proc/self/fdinfo/${fd}`).match(/(?<=it_value: ).*/g) ?? [],
  )
}

t.test(
  'an event during a pause is handled after the pause, and pausing stops when no event arrives',
  async (t) => {
    let turns = 0
    const pauseAfterTurn = (): number => {
      turns++
      return pauseMs * 1_000
    }
    const poller = new Poller({ note: () => undefined, pauseAfterTurn })
    const calls = new SocketCalls()
    const pair = openSocketPair()
    // The timer is needed because the poller does not keep the process alive, and promise callbacks
    // run only after one of Node's own events.
    const alive = setInterval(() => undefined, 1)
    t.teardown(() => {
      clearInterval(alive)
      for (const fd of Object.values(pair)) closeFd(fd)
    })
    let onServed = (_timers: readonly string[]): void => undefined
    const onReady = (fd: number): void => {
      calls.read(fd)
      onServed(timersLeft())
    }
    poller.add(pair.own, EPOLLIN, { onReady })
    const serve = (): Promise<readonly string[]> =>
      new Promise((resolve) => {
        onServed = resolve
        writeSync(pair.other, 'x')
      })
    await serve()
    t.strictSame(await serve(), ['(0, 0)'], 'the event is never handled before the pause ends')
    await new Promise((resolve) => setTimeout(resolve, 3 * pauseMs))
    t.equal(turns, 2)
    await serve()
    t.equal(turns, 3, 'a ready descriptor wakes the poller again')
  },
)
