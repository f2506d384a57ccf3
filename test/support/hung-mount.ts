// Provides a FUSE mount that no program serves. Like a hard NFS mount whose server is off, it blocks
// every system call on its paths.

/** Returns a command that mounts the directory, and keeps it hanging until the command is killed. */
export function hungMountCommand(directory: string): string[] {
  const script = `exec 3<>/dev/fuse
    mount -i -c -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 hung "$0"
    echo mounted
    exec sleep 3600`
  return ['sh', '-ec', script, directory]
}
