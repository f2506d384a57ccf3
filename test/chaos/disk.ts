// A machine's disk is an ext4 file system in an image file. The machine mounts the image through a
// loop device in its own mount namespace, so the kernel releases both the mount and the device when
// the machine's last process exits.

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, fstatSync, openSync, readFileSync } from 'node:fs'
import { checked, libc } from '../../net/native/ffi.ts'
import { run } from '../../scripts/process.ts'
import { waitFor } from '../support/wait.ts'

const timeoutMs = 60_000
const EXT4_IOC_SHUTDOWN = 0x8004587dn
const EXT4_GOING_FLAGS_NOLOGFLUSH = 2

export async function createDisk(image: string, size: string): Promise<void> {
  await mustRun('mke2fs', '-q', '-t', 'ext4', '-b', '4096', '-m', '0', image, size)
}

/** Copies a disk that is not mounted. */
export async function copyDisk(from: string, to: string): Promise<void> {
  await mustRun('cp', '--sparse=always', from, to)
}

/**
 * Shuts down the image's file system without flushing its journal or its dirty pages. As in a power
 * cut, everything that was not synced is lost.
 */
export async function dropUnsyncedData(image: string, mountPath: string): Promise<void> {
  const fd = await openFileSystem(image, mountPath)
  try {
    const flags = Buffer.from(Uint32Array.of(EXT4_GOING_FLAGS_NOLOGFLUSH).buffer)
    checked(`shutdown of ${image}`, libc().ioctl(fd, EXT4_IOC_SHUTDOWN, flags))
  } finally {
    closeSync(fd)
  }
}

/**
 * Freezes the image's file system while `act` runs, so that even buffered writes wait. The writers
 * cannot be killed until the thaw. A process outside the lab therefore holds the freeze, and thaws
 * when its standard input closes, which also happens if the test is killed.
 */
export async function whileFrozen<T>(
  image: string,
  mountPath: string,
  act: () => Promise<T>,
): Promise<T> {
  const fd = await openFileSystem(image, mountPath)
  const holder = spawn('sh', ['-ec', freezeScript], {
    detached: true,
    stdio: ['pipe', 'pipe', 'inherit', fd],
  })
  closeSync(fd)
  const exited = once(holder, 'exit')
  const thaw = (): void => void holder.stdin?.destroy()
  // The lab's own exit handler waits for the end of its processes.
  process.prependListener('exit', thaw)
  try {
    const isFrozen = await new Promise((resolve) => {
      holder.stdout?.once('data', () => resolve(true)).once('end', () => resolve(false))
    })
    if (!isFrozen) throw new Error(`${image} could not be frozen`)
    return await act()
  } finally {
    process.removeListener('exit', thaw)
    thaw()
    await exited
  }
}

const freezeScript = `
trap '' HUP INT PIPE TERM
fsfreeze --freeze /proc/self/fd/3
trap 'fsfreeze --unfreeze /proc/self/fd/3' EXIT
echo frozen
read -r line
`

/** Returns the counter of the bytes that have been written to the image's block device. */
export async function writtenBytes(image: string): Promise<number> {
  const device = await mustRun('losetup', '--noheadings', '--output=MAJ:MIN', '--associated', image)
  const fields = readFileSync(`/sys/dev/block/${device.trim()}/stat`, 'utf8').trim().split(/\s+/)
  return 512 * Number(fields[6])
}

/** On any other file system, a shutdown or a freeze would take down the machine that runs the test. */
async function openFileSystem(image: string, mountPath: string): Promise<number> {
  const [device] = await loopDevicesOf(image)
  const fd = openSync(mountPath, 'r')
  if (fstatSync(fd).dev === device) return fd
  closeSync(fd)
  throw new Error(`${mountPath} is not the file system of ${image}`)
}

/** Waits until no loop device uses the image. An earlier mount would reuse the dead file system. */
export async function awaitRelease(image: string): Promise<void> {
  const what = `release of the loop device of ${image}`
  await waitFor({ what, timeoutMs }, async () => (await loopDevicesOf(image)).length === 0)
}

/** Returns the numbers of the image's loop devices, encoded like `st_dev`. */
async function loopDevicesOf(image: string): Promise<readonly number[]> {
  const text = await mustRun('losetup', '--noheadings', '--output=MAJ:MIN', '--associated', image)
  return [...text.matchAll(/(\d+):(\d+)/g)].map(([, major, minor]) => {
    return (Number(major) << 8) | (Number(minor) & 0xff) | ((Number(minor) & ~0xff) << 12)
  })
}

export async function mustRun(program: string, ...args: readonly string[]): Promise<string> {
  const ended = await run(program, args, { timeoutMs })
  if (ended.code !== 0) throw new Error(`${program} ${args.join(' ')}: ${ended.stderr.trim()}`)
  return ended.stdout
}
