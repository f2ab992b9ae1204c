//! The Lua state of an app. Each run of a script gets its own global table.

use mlua::{Function, Lua, LuaOptions, StdLib, Table};

use super::{bits, json, layout, msgpack};

/// Memory that the scripts of one app may use.
const MAX_MEMORY: usize = 64 * 1024 * 1024;

/// Functions that load precompiled code, reach the real globals, or run after a script has ended.
const REMOVED: [&str; 9] = [
    "load",
    "loadstring",
    "loadfile",
    "dofile",
    "collectgarbage",
    "print",
    "getfenv",
    "setfenv",
    "newproxy",
];

/// Defines the parts of `redis` that need nothing of this program, and returns the function that
/// makes a global table. Libraries are copied into it on first use, so a script that modifies
/// one affects only itself.
const PRELUDE: &str = r#"
redis = {
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    status_reply = function(text) return {ok = text} end,
    error_reply = function(text)
        if not string.find(text, "^%u+ ") then text = "ERR " .. text end
        return {err = text}
    end,
    log = function() end,
    setresp = function(version)
        if version ~= 2 then error("scripts receive replies in RESP2 only", 2) end
    end,
    replicate_commands = function() return true end,
}
string.dump = nil
getmetatable("").__metatable = false

local shared = _G
local lookup = {__metatable = false}
function lookup.__index(globals, name)
    local value = shared[name]
    if value == shared then return globals end
    if type(value) ~= "table" then return value end
    local copy = {}
    for key, field in next, value do copy[key] = field end
    globals[name] = copy
    return copy
end
return function() return setmetatable({}, lookup) end
"#;

#[derive(Clone)]
pub struct Sandbox {
    pub lua: Lua,
    new_globals: Function,
}

impl Sandbox {
    pub fn new() -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        lua.set_memory_limit(MAX_MEMORY)?;
        for name in REMOVED {
            lua.globals().raw_remove(name)?;
        }
        bits::provide(&lua)?;
        json::provide(&lua)?;
        layout::provide(&lua)?;
        msgpack::provide(&lua)?;
        let new_globals = lua.load(PRELUDE).set_name("@prelude").eval()?;
        Ok(Self { lua, new_globals })
    }

    /// A global table for one run.
    pub fn globals(&self) -> mlua::Result<Table> {
        self.new_globals.call(())
    }
}
