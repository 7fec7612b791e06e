cmake_minimum_required(VERSION 3.16)
project(server CXX)
set(CMAKE_CXX_STANDARD 17)
find_package(Threads REQUIRED)

include(FetchContent)
set(ONCEFLIGHT_FEATURES core)
FetchContent_Declare(onceflight GIT_REPOSITORY "${REPOSITORY}" GIT_TAG main)
FetchContent_MakeAvailable(onceflight)

add_executable(shared threads.cpp)
target_link_libraries(shared PRIVATE onceflight::onceflight Threads::Threads)
add_executable(static threads.cpp)
target_link_libraries(static PRIVATE onceflight::onceflight_static Threads::Threads)
