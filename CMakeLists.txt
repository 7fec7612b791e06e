# Builds the C libraries with Cargo, for FetchContent, add_subdirectory and `cmake --install`.
# It defines the same targets as find_package(onceflight), which takes a version or a range such as
# 0.1...<0.3. docs/c/install.md has an example.
#
# ONCEFLIGHT_FEATURES       What the library contains. Default: full.
# ONCEFLIGHT_INSTALL        Whether `cmake --install` installs onceflight too. Default: OFF in a subproject.
#                           Turn it on if you install a program that links the shared library.
# ONCEFLIGHT_CARGO_PROFILE  `release`, or `dev` for no optimisation. CMAKE_BUILD_TYPE has no effect.
# ONCEFLIGHT_CARGO          The path of cargo. Default: the one on PATH.
# ONCEFLIGHT_RUST_TARGET    The Rust target, such as aarch64-unknown-linux-gnu. Default: the host.
#
# Cargo runs only if the sources or these variables have changed, so `sudo make install` needs no Rust
# toolchain. After a change of the toolchain or of RUSTFLAGS, build with --clean-first.
#
# Cross-compiling:
# - Cargo receives no sysroot, architecture or C flags. Set ONCEFLIGHT_RUST_TARGET to match an option
#   such as `-A ARM64` or CMAKE_OSX_ARCHITECTURES.
# - Cargo receives the whole compiler command, such as CC="ccache cc". If its first word is a path with a
#   space, it receives only the compiler. For MSVC and on a Mac, Cargo finds the compiler itself.
# - With ONCEFLIGHT_RUST_TARGET, the compiler is also the linker, without its launcher and options.
# - A build for Linux needs GNU binutils with the target's prefix.
#
# Windows:
# - The build has onceflight.dll, its import library and a static library, and no pkg-config file.
# - MinGW needs `rustup target add x86_64-pc-windows-gnu`.
# - There is no rpath. Put the DLL, which is installed in bin, on PATH, or copy it beside your program:
#
#     add_custom_command(TARGET server POST_BUILD COMMAND "${CMAKE_COMMAND}" -E copy_if_different
#       $<TARGET_FILE:onceflight::onceflight> $<TARGET_FILE_DIR:server>)
#
# - With MSVC, the static library uses the release C runtime (/MD). Link the DLL if you use another one.
# - With MinGW, a DLL that contains the static library must mark its own exports, or pass
#   -Wl,--exclude-libs,ALL. Otherwise the linker exports every symbol of the archive.
cmake_minimum_required(VERSION 3.16)

set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS Cargo.toml)
file(STRINGS Cargo.toml version REGEX "^version = \"" LIMIT_COUNT 1)
string(REGEX MATCH "[0-9.]+" version "${version}")
project(onceflight VERSION ${version} LANGUAGES C)
include(GNUInstallDirs)

# A parent project may set these as normal variables, which a cache entry would hide before 3.21.
if(NOT DEFINED ONCEFLIGHT_FEATURES)
  set(ONCEFLIGHT_FEATURES full CACHE STRING
    "List of: core, sqlite, postgres, mysql, redis, memcached, stores, tls, http, full")
endif()
if(NOT DEFINED ONCEFLIGHT_CARGO_PROFILE)
  set(ONCEFLIGHT_CARGO_PROFILE release CACHE STRING "Cargo profile: release or dev")
endif()
string(COMPARE EQUAL "${CMAKE_SOURCE_DIR}" "${PROJECT_SOURCE_DIR}" is_top_level)
option(ONCEFLIGHT_INSTALL "Include onceflight in `cmake --install`" ${is_top_level})

find_program(ONCEFLIGHT_CARGO cargo HINTS "$ENV{CARGO_HOME}/bin" "$ENV{HOME}/.cargo/bin"
  "$ENV{USERPROFILE}/.cargo/bin" NO_CMAKE_FIND_ROOT_PATH)
if(NOT ONCEFLIGHT_CARGO)
  message(FATAL_ERROR "onceflight is built with Cargo, which was not found. "
    "Install Rust from https://rustup.rs, or set ONCEFLIGHT_CARGO.")
endif()

# CMake's variable MSVC is false for clang.exe, although that compiler uses Microsoft's libraries too.
set(has_msvc_abi FALSE)
if(WIN32 AND NOT MINGW)
  set(has_msvc_abi TRUE)
endif()

# The names of the libraries that Cargo builds, and what a program needs besides the static one.
set(static_name libonceflight.a)
set(static_options "")
if(has_msvc_abi)
  set(shared_name onceflight.dll)
  set(implib_name onceflight.dll.lib)
  set(static_name onceflight.lib)
  set(static_libs_file packaging/static-libs-windows)
elseif(WIN32)
  set(shared_name onceflight.dll)
  set(implib_name libonceflight.dll.a)
  set(static_libs_file packaging/static-libs-windows)
elseif(APPLE)
  set(shared_name libonceflight.dylib)
  set(static_libs_file packaging/static-libs-macos)
else()
  set(shared_name libonceflight.so)
  set(static_libs_file packaging/static-libs)
  set(static_options -Wl,-z,nodelete) # A plugin that contains the library must stay loaded.
endif()
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${static_libs_file})
file(STRINGS ${static_libs_file} static_libs)
# Only MSVC needs bare names. Elsewhere, a name such as `util` could refer to a parent project's target.
if(MSVC)
  string(REPLACE "-l" "" static_libs "${static_libs}")
endif()
separate_arguments(static_libs)

# Rust's default target on Windows is MSVC, whose archives MinGW cannot link.
if(MINGW AND NOT ONCEFLIGHT_RUST_TARGET AND CMAKE_SYSTEM_PROCESSOR MATCHES "^(AMD64|x86_64)$")
  set(ONCEFLIGHT_RUST_TARGET x86_64-pc-windows-gnu)
endif()

# CMake splits a command such as "ccache cc -O2" into its first word and the remaining arguments.
# Cargo's linker has to be one executable, so it is the last word before the first option.
string(STRIP "${CMAKE_C_COMPILER} ${CMAKE_C_COMPILER_ARG1}" c_command)
separate_arguments(c_arguments NATIVE_COMMAND "${CMAKE_C_COMPILER_ARG1}")
set(linker "${CMAKE_C_COMPILER}")
foreach(argument IN LISTS c_arguments)
  if(argument MATCHES "^-")
    break()
  endif()
  set(linker "${argument}")
endforeach()
# Build scripts split CC at spaces, unless its whole value is the path of a program.
if(CMAKE_C_COMPILER MATCHES " ")
  set(c_command "${linker}")
endif()

set(cargo_dir "${PROJECT_BINARY_DIR}/cargo")
set(built "${cargo_dir}")
set(environment "CC=${c_command}")
set(target_option "")
set(binutils_prefix "")
if(ONCEFLIGHT_RUST_TARGET)
  string(APPEND built "/${ONCEFLIGHT_RUST_TARGET}")
  set(target_option --target ${ONCEFLIGHT_RUST_TARGET})
  string(REPLACE "-" "_" triple "${ONCEFLIGHT_RUST_TARGET}")
  string(TOUPPER "${triple}" upper_triple)
  set(environment "CC_${triple}=${c_command}" "CARGO_TARGET_${upper_triple}_LINKER=${linker}")
  if(CMAKE_OBJCOPY MATCHES "^(.*-linux-[^/]*)objcopy$")
    set(binutils_prefix "${CMAKE_MATCH_1}")
  endif()
elseif(CMAKE_CROSSCOMPILING)
  message(FATAL_ERROR "To cross-compile onceflight, set ONCEFLIGHT_RUST_TARGET, "
    "for example to aarch64-unknown-linux-gnu.")
endif()
# The compilers of Microsoft and Apple need SDK paths, which Cargo sets up when it finds them itself.
if(has_msvc_abi OR (APPLE AND CMAKE_HOST_APPLE))
  set(environment "")
endif()
string(REGEX REPLACE "^dev$" debug profile_dir "${ONCEFLIGHT_CARGO_PROFILE}")
string(APPEND built "/${profile_dir}")
string(REPLACE ";" "," features "${ONCEFLIGHT_FEATURES}")
set(cargo_outputs ${shared_name} ${static_name} ${implib_name})
list(TRANSFORM cargo_outputs PREPEND "${built}/")

# Make does not pass its jobserver to this command, so MAKEFLAGS would name closed file descriptors.
set(cargo_command
  "${CMAKE_COMMAND}" -E env --unset=MAKEFLAGS --unset=MFLAGS --unset=CARGO_BUILD_TARGET ${environment}
  "${ONCEFLIGHT_CARGO}" build --config "${PROJECT_SOURCE_DIR}/packaging/libraries.toml" --locked
  --package onceflight-c --no-default-features "--features=${features}"
  --profile "${ONCEFLIGHT_CARGO_PROFILE}" --target-dir "${cargo_dir}" ${target_option})

# Cargo runs only after a change of the sources or of its command, because under `sudo make install`
# there is often no Rust toolchain. file(GENERATE) keeps the timestamp of an unchanged file.
set(command_file "${PROJECT_BINARY_DIR}/cargo-command.txt")
file(GENERATE OUTPUT "${command_file}" CONTENT "${cargo_command}\n")
file(GLOB_RECURSE rust_sources CONFIGURE_DEPENDS src/* capi/src/*)
# Cargo leaves up-to-date libraries untouched, so they would otherwise stay older than their sources.
add_custom_command(OUTPUT ${cargo_outputs}
  COMMAND ${cargo_command}
  COMMAND "${CMAKE_COMMAND}" -E touch_nocreate ${cargo_outputs}
  DEPENDS "${command_file}" ${rust_sources} build.rs Cargo.lock Cargo.toml capi/Cargo.toml
    packaging/libraries.toml
  WORKING_DIRECTORY "${PROJECT_SOURCE_DIR}"
  COMMENT "Building onceflight with Cargo"
  USES_TERMINAL VERBATIM)

file(RELATIVE_PATH libdir "${CMAKE_INSTALL_PREFIX}" "${CMAKE_INSTALL_FULL_LIBDIR}")
if(NOT IS_ABSOLUTE "${CMAKE_INSTALL_LIBDIR}")
  set(libdir "${CMAKE_INSTALL_LIBDIR}")
elseif(libdir MATCHES "^\\.\\.")
  if(ONCEFLIGHT_INSTALL)
    message(FATAL_ERROR "CMAKE_INSTALL_LIBDIR must be inside CMAKE_INSTALL_PREFIX. "
      "For other layouts, use `make install LIBDIR=...`.")
  endif()
  set(libdir lib)
endif()

# Each of these files sets `shared` and `static` to the libraries that programs link, and installs them.
add_library(onceflight::onceflight SHARED IMPORTED GLOBAL)
if(WIN32)
  include(packaging/windows.cmake)
else()
  include(packaging/unix.cmake)
endif()
add_custom_target(onceflight_libraries ALL DEPENDS "${shared}" "${static}")

set_target_properties(onceflight::onceflight PROPERTIES
  IMPORTED_LOCATION "${shared}"
  INTERFACE_INCLUDE_DIRECTORIES "${PROJECT_SOURCE_DIR}/include")
add_dependencies(onceflight::onceflight onceflight_libraries)

add_library(onceflight::onceflight_static STATIC IMPORTED GLOBAL)
set_target_properties(onceflight::onceflight_static PROPERTIES
  IMPORTED_LOCATION "${static}"
  INTERFACE_INCLUDE_DIRECTORIES "${PROJECT_SOURCE_DIR}/include"
  INTERFACE_LINK_OPTIONS "${static_options}"
  INTERFACE_LINK_LIBRARIES "${static_libs}")
add_dependencies(onceflight::onceflight_static onceflight_libraries)

if(ONCEFLIGHT_INSTALL)
  file(GLOB headers include/onceflight*)
  install(FILES ${headers} DESTINATION include)
endif()
