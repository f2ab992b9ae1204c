//! Unmodified programs.

use crate::scene::Scene;

#[test]
fn coreutils_and_tar_preserve_a_tree() {
    let Some(scene) = Scene::new() else { return };
    let script = r#"set -ex
        mkdir -p tree/sub/empty && cd tree
        head -c 3000000 /dev/urandom > big; echo é > 'sub/a b'; ln -s ../big sub/link
        printf '#!/bin/sh\necho ran' > run; chmod 750 run; touch -d @1000000 big; cd ..
        describe() { (cd "$1" && find . -printf '%p %y %m %Ts %l\n' | sort); }
        same() { diff -r tree "$1"; describe tree > expected; describe "$1" | diff expected -; }
        cp -a tree a/copy && same b/copy
        mv b/copy b/moved && same a/moved
        mkdir b/unpacked && tar -C a/moved -cf - . | tar -C b/unpacked -xf - && same a/unpacked
        mv a/unpacked back && same back
        test "$(b/moved/run)" = ran
        echo one > a/log; echo two >> b/log; sed -i s/one/1/ a/log; test "$(xargs < b/log)" = '1 two'
        rm -r a/moved a/log"#;
    scene.run("sh", script);
    assert!(scene.keys().is_empty());
}

#[test]
fn python_saves_maps_and_locks_files_and_sqlite_fails() {
    let Some(scene) = Scene::new() else { return };
    let script = r#"
import errno, fcntl, mmap, os, shutil, sqlite3, tempfile
def fails(action):
    try: action()
    except OSError as error: return error.errno
with tempfile.NamedTemporaryFile(dir='a', delete=False) as file:
    file.write(b'x' * 5000); file.flush(); os.fsync(file.fileno())
os.replace(file.name, 'a/saved')
with tempfile.TemporaryFile(dir='a') as file:
    file.write(b'gone'); file.seek(0); assert file.read() == b'gone'
with tempfile.TemporaryDirectory(dir='b') as folder:
    shutil.copy2('b/saved', folder); shutil.copytree(folder, 'b/tree')
shutil.move('a/tree/saved', 'a/copy'); shutil.rmtree('b/tree')
os.truncate('a/copy', 4097)
with open('b/copy', 'rb') as file:
    assert mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)[:] == b'x' * 4097
with open('b/copy', 'r+b') as file, mmap.mmap(file.fileno(), 0) as mapped:
    mapped[:2] = b'ab'; mapped.flush()
assert open('a/copy').read(3) == 'abx'
assert sorted(os.listdir('b')) == ['copy', 'saved']
with open('a/saved', 'ab') as holder:
    fcntl.flock(holder, fcntl.LOCK_EX); holder.write(b'y'); holder.flush(); os.fsync(holder)
    assert fails(lambda: fcntl.flock(open('a/saved'), fcntl.LOCK_EX | fcntl.LOCK_NB)) == errno.EAGAIN
    assert fails(lambda: fcntl.lockf(holder, fcntl.LOCK_EX)) == errno.ENOLCK
try:
    sqlite3.connect('a/db', timeout=0).execute('create table t (x)')
    raise SystemExit('SQLite ran without locks')
except sqlite3.OperationalError as error:
    assert 'locked' in str(error), error
"#;
    scene.run("python3", script);
}
