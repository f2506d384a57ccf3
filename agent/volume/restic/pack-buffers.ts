// Lends the buffers in which packs are built and batches of blobs are read. They are reused, because
// only a major garbage collection frees a buffer that has lived so long.

/** Larger blobs pass through a file (large-blobs.ts). Restic's largest data blobs have this size. */
export const heldBlobBytesMax: number = 8 * 1024 * 1024
/** A pack or a batch ends with the blob that reaches this size. */
export const packBytes: number = 8 * 1024 * 1024
export const batchBytes: number = 4 * 1024 * 1024
/**
 * A batch is followed by the contents of one blob. A pack with its header is smaller. The part of a
 * buffer that was never filled takes no memory.
 */
const bufferBytes = batchBytes + 2 * heldBlobBytesMax

const spare: Buffer[] = []

export function takeBuffer(): Buffer {
  return spare.pop() ?? Buffer.allocUnsafeSlow(bufferBytes)
}

export function releaseBuffer(buffer: Buffer): void {
  spare.push(buffer)
}
