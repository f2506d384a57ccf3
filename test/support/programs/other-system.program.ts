// Makes the client's bundle believe that it runs on macOS or Windows. Preload this file, and set
// OTHER_SYSTEM to darwin or win32. Only the modules that the bundle requires are replaced.
//
// On both systems, /proc, /sys and node:ffi do not exist. On Windows, all paths are read by the rules
// of node:path's win32, and lead into the directory OTHER_ROOT:
//
//   C:\shop              OTHER_ROOT/C/shop
//   \\server\share\x     OTHER_ROOT/unc/server/share/x
//   \\.\pipe\name        OTHER_ROOT/unc/pipe/name
//
// The console, the shells, file locks, case-insensitive names and the system's own ssh are not simulated.

import childProcess from 'node:child_process'
import fs from 'node:fs'
import Module from 'node:module'
import net from 'node:net'
import os from 'node:os'
import path from 'node:path'

const { OTHER_SYSTEM: system, OTHER_ROOT: root = '' } = process.env
const isWindows = system === 'win32'

function realOf(given: unknown): unknown {
  if (typeof given !== 'string') return given
  if (/^\/(proc|sys)\//.test(given)) throw new Error(`${system} has no ${given}`)
  if (!isWindows) return given
  const whole = path.win32.resolve(given).replace(/^\\\\/, 'unc\\')
  return path.join(root, whole.replace(':', '').replaceAll('\\', '/'))
}

function shownOf(real: string): string {
  return path
    .relative(root, real)
    .replaceAll('/', '\\')
    .replace(/^[A-Z]/, '$&:')
    .replace(/^unc/, '\\')
}

/** Converts a result as Windows would report it: a path has a drive, and a file has no mode or owner. */
function resultOf(name: string, result: unknown): unknown {
  if (!isWindows) return result
  if (result instanceof Promise) return result.then((value) => resultOf(name, value))
  if (result instanceof fs.Stats) Object.assign(result, { mode: (result.mode & ~0o777) | 0o666 })
  return /^(realpath|mkdtemp)/.test(name) ? shownOf(String(result)) : result
}

function withPaths(module: object): object {
  const members = Object.entries(module).map(([name, member]) => {
    if (typeof member !== 'function' || /^[A-Z]/.test(name)) return [name, member]
    const places = /^symlink/.test(name) ? [1] : /^(rename|copyFile|link)/.test(name) ? [0, 1] : [0]
    const call = (...args: unknown[]) =>
      resultOf(name, member(...args.map((arg, at) => (places.includes(at) ? realOf(arg) : arg))))
    return [name, call]
  })
  return Object.fromEntries(members)
}

function spawnOnWindows(program: string, args: readonly string[], options: object): unknown {
  const line = [program, ...args].join(' ')
  if (/^sh |Control(Master|Path)|\/[A-Z]:|\/UNC:/.test(line))
    throw new Error(`Windows cannot run ${line}`)
  const real = args.map((arg) => arg.replace(/\b[A-Z]:\\.*/, (each) => String(realOf(each))))
  return childProcess.spawn(program, real, options)
}

const modules: Record<string, object> = {
  'node:fs': withPaths(fs),
  'node:fs/promises': withPaths(fs.promises),
}
if (isWindows) {
  for (const name of ['getuid', 'getgid']) Reflect.deleteProperty(process, name)
  modules['node:path'] = path.win32
  modules['node:os'] = { ...os, tmpdir: () => 'C:\\Temp', homedir: () => 'C:\\Users\\anna' }
  modules['node:child_process'] = { ...childProcess, spawn: spawnOnWindows }
  const { connect } = net.Socket.prototype
  net.Socket.prototype.connect = function (options, ...rest) {
    const isPipe = options.path?.startsWith('\\\\.\\pipe\\') === true
    return connect.call(
      this,
      isPipe ? { ...options, path: realOf(options.path) } : options,
      ...rest,
    )
  }
}

const load = Module._load
const directory = isWindows ? shownOf(process.cwd()) : process.cwd()
Module._load = (name, ...rest) => {
  // Node's loader needs the real directory until the bundle has started.
  process.cwd = () => directory
  return modules[name] ?? load(name, ...rest)
}
const { getBuiltinModule } = process
process.getBuiltinModule = (name) =>
  name === 'node:ffi' ? undefined : (modules[name] ?? getBuiltinModule(name))
Object.defineProperty(process, 'platform', { value: system })
