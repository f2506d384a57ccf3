// Reads the files that are embedded in the executable: web pages (*.html with their styles and
// scripts) and worker programs (*.worker.ts). scripts/build/build.ts embeds them under their paths
// relative to the repository root. When the agent runs from source, the files are read from the
// repository instead.

import { constants, readFileSync, statSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { getAsset, getRawAsset, isSea } from 'node:sea'
import { Worker, type WorkerOptions } from 'node:worker_threads'

/**
 * Returns the text of an asset. The path is relative to the repository root, for example "LICENSE".
 */
export function readAsset(path: string): string {
  return isSea() ? getAsset(path, 'utf8') : readFileSync(sourcePath(path), 'utf8')
}

/**
 * Returns the gzipped build output for a web UI source file, such as "agent/web-ui/browser/page.ts". This works
 * only in the executable.
 */
export function readPackedAsset(path: string): Uint8Array {
  return new Uint8Array(getRawAsset(`${path}.gz`))
}

/** Starts a thread that runs a worker program, such as "net/overlay/data-plane.worker.ts". */
export function startWorker(path: string, options: WorkerOptions = {}): Worker {
  if (!isSea()) return new Worker(sourcePath(path), options)
  return new Worker(readAsset(path), { ...options, eval: true })
}

/**
 * Reports whether this code runs as part of the built executable. Returns false when the code runs
 * from source.
 */
export function isExecutable(): boolean {
  return isSea()
}

/** Reports whether a user other than root can load the rest of this program. */
export function isLoadableByAll(): boolean {
  return isSea() || isReadableByAll(import.meta.filename)
}

export function isReadableByAll(file: string): boolean {
  const allows = (path: string, bit: number): boolean =>
    (statSync(path).mode & bit) !== 0 && (path === '/' || allows(dirname(path), constants.S_IXOTH))
  return allows(file, constants.S_IROTH)
}

function sourcePath(path: string): string {
  return join(import.meta.dirname, '../..', path)
}
