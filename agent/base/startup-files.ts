// Synchronous file access for the daemon's start, when no traffic or heartbeat is waiting yet, and
// for its end. In between, the main thread must not wait for a disk, so each call is reported.
// Commands other than the daemon may use these functions at any time.

import * as fs from 'node:fs'

let report: ((path: string) => void) | undefined
let startCount = 0

/** Passes the path of each later call to `onCall`. Undefined ends the reports. */
export function reportBlockingCalls(onCall: typeof report): void {
  report = onCall
}

/** Allows blocking calls while the machine creates or joins a cluster, which starts its node. */
export async function asStartup<T>(work: () => Promise<T>): Promise<T> {
  startCount++
  try {
    return await work()
  } finally {
    startCount--
  }
}

function reported<Call extends (...args: never[]) => unknown>(call: Call): Call {
  return new Proxy(call, {
    apply: (target, _, args) => {
      if (startCount === 0) report?.(String(args[0]))
      return Reflect.apply(target, undefined, args)
    },
  })
}

export const accessSync = reported(fs.accessSync)
export const chmodSync = reported(fs.chmodSync)
export const chownSync = reported(fs.chownSync)
export const existsSync = reported(fs.existsSync)
export const fstatSync = reported(fs.fstatSync)
export const mkdirSync = reported(fs.mkdirSync)
export const openSync = reported(fs.openSync)
export const readdirSync = reported(fs.readdirSync)
export const readFileSync = reported(fs.readFileSync)
export const readSync = reported(fs.readSync)
export const realpathSync = reported((path: string): string => fs.realpathSync(path))
export const rmSync = reported(fs.rmSync)
export const statSync = reported(fs.statSync)
export const writeFileSync = reported(fs.writeFileSync)

/** Returns the file's text, or '' if the file cannot be read. */
export function readTextAtStartup(path: string): string {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return ''
  }
}
