// Joins small writes. Each write of a download becomes a message that crosses a thread and two nodes,
// and an archive has three writes for each small file.

type Write = (bytes: Uint8Array) => Promise<void>

const joinedBytes = 64 * 1024

/** `write` must not keep the bytes, and `work` must await each of its writes. */
export async function withJoinedWrites(
  write: Write,
  work: (write: Write) => Promise<void>,
): Promise<void> {
  const buffer = Buffer.allocUnsafe(joinedBytes)
  let length = 0
  const flush = async (): Promise<void> => {
    if (length > 0) await write(buffer.subarray(0, length))
    length = 0
  }
  await work(async (bytes) => {
    if (length + bytes.length > joinedBytes) await flush()
    if (bytes.length > joinedBytes) return await write(bytes)
    buffer.set(bytes, length)
    length += bytes.length
  })
  await flush()
}
