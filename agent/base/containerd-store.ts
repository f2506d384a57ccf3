// Docker's newer image store, that of containerd, as it shows in the Engine API: for all that load images.

/** By the rows of DriverStatus in GET /info. */
export function isContainerdStore(driverStatus: readonly (readonly unknown[])[]): boolean {
  return driverStatus.some(([, name]) => name === 'io.containerd.snapshotter.v1')
}

/**
 * It keeps what it cannot unpack, calls it loaded, and says so only to people (moby, LoadImage). From what a load
 * has said: that line, and of it "IMAGE: why".
 */
export function findUnpackFailure(
  said: string,
): { readonly line: string; readonly fault: string } | undefined {
  const [line, fault = ''] = /^Error unpacking image (.*)/m.exec(said) ?? []
  return line === undefined ? undefined : { line, fault }
}
