// A machine's disk is an ext4 file system in an image file. The machine mounts the image through a
// loop device in its own mount namespace, so the kernel releases both the mount and the device when
// the machine's last process exits.

import { closeSync, fstatSync, openSync } from 'node:fs'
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
  const [device] = await loopDevicesOf(image)
  const fd = openSync(mountPath, 'r')
  try {
    // On any other file system, this request would take down the machine that runs the test.
    if (device === undefined || fstatSync(fd).dev !== device) {
      throw new Error(`${mountPath} is not the file system of ${image}`)
    }
    const flags = Buffer.from(Uint32Array.of(EXT4_GOING_FLAGS_NOLOGFLUSH).buffer)
    checked(`shutdown of ${image}`, libc().ioctl(fd, EXT4_IOC_SHUTDOWN, flags))
  } finally {
    closeSync(fd)
  }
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
